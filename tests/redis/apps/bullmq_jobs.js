// Jobs by BullMQ: `work` works on them, otherwise they are enqueued.
const fs = require('fs');
const path = require('path');
const { Queue, Worker } = require('bullmq');

const { PORT, JOBS, LONG, FOLDER } = process.env;
const connection = { host: '127.0.0.1', port: Number(PORT), maxRetriesPerRequest: null };
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

async function job({ data: { number } }) {
  if (number === Number(LONG)) {
    fs.writeFileSync(path.join(FOLDER, 'begun'), '');
    while (!fs.existsSync(path.join(FOLDER, 'go'))) await pause(20);
  }
  fs.writeFileSync(path.join(FOLDER, 'done', String(number)), '');
  return number;
}

async function enqueue() {
  const queue = new Queue('jobs', { connection });
  const all = Array.from({ length: Number(JOBS) }, (_, number) => ({
    name: 'job',
    data: { number },
    // Of each kind some: at once, later, with a priority.
    opts: { delay: number % 3 === 1 ? 50 : 0, priority: number % 3 === 2 ? number : 0, attempts: 5 },
  }));
  await queue.addBulk(all);
  await queue.close();
}

if (process.argv[2] === 'work') {
  const worker = new Worker('jobs', job, { connection, concurrency: 1 });
  // Its server goes and comes back.
  worker.on('error', () => {});
  process.on('SIGTERM', () => process.exit(0));
} else {
  enqueue();
}
