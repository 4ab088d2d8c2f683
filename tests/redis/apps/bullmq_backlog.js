// A BullMQ queue with its default key names: node bullmq_backlog.js fill|work JOBS JOB_BYTES PORT...
const assert = require('assert/strict');
const { randomBytes } = require('crypto');
const { setTimeout: pause } = require('timers/promises');
const { Queue, Worker } = require('bullmq');

const WORKERS = 16;
const [jobs, jobBytes, ...ports] = process.argv.slice(3).map(Number);
const connections = ports.map((port) => ({ host: '127.0.0.1', port, maxRetriesPerRequest: null }));
const queues = connections.map((connection) => new Queue('backlog', { connection }));

async function fill() {
  for (let number = 0; number < jobs; number++) {
    await queues[number % queues.length].add('job', { number, load: randomBytes(jobBytes).toString('base64') });
  }
}

async function work() {
  const [done, errors] = [new Set(), []];
  const workers = Array.from({ length: WORKERS }, (_, nth) => {
    const options = { connection: connections[nth % connections.length], autorun: false };
    return new Worker('backlog', async (job) => void done.add(job.data.number), options);
  });
  for (const worker of workers) {
    worker.on('error', (error) => errors.push(error.message));
    await worker.waitUntilReady();
  }
  for (const queue of queues) assert.equal((await queue.getWorkers()).length, WORKERS);
  workers.forEach((worker) => worker.run());
  while (done.size < jobs || (await queues[0].getCompletedCount()) < jobs) await pause(100);
  assert.deepEqual(errors, []);
  console.log(`${jobs} jobs by ${WORKERS} workers, no error`);
}

({ fill, work })[process.argv[2]]().then(() => process.exit(0));
