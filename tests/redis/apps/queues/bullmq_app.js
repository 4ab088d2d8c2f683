// BullMQ's producer (`produce`) and worker (`work`). apps.py describes the protocol.
const fs = require('fs');
const readline = require('readline');
const { Queue, Worker } = require('bullmq');

const { PORT, DONE } = process.env;
const connection = { host: '127.0.0.1', port: Number(PORT), maxRetriesPerRequest: null, retryStrategy: () => 200 };

async function produce() {
  const queue = new Queue('jobs', { connection }).on('error', console.error);
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const number = Number(line);
    // Immediate, delayed and prioritized jobs take different paths through BullMQ's scripts.
    const options = { delay: number % 3 === 1 ? 50 : 0, priority: number % 3 === 2 ? 1 : 0, attempts: 100 };
    try {
      await queue.add('job', { number }, options);
      console.log('ok');
    } catch (error) {
      console.log(JSON.stringify(error.message));
    }
  }
}

function work() {
  // A job whose lock expires returns to the queue, however often that happens.
  const recovery = { lockDuration: 15000, stalledInterval: 2000, maxStalledCount: 1000, runRetryDelay: 500 };
  const job = async ({ data }) => fs.appendFileSync(DONE, `${data.number}\n`);
  new Worker('jobs', job, { connection, concurrency: 8, ...recovery }).on('error', console.error);
}

({ produce, work })[process.argv[2]]();
