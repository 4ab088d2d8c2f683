// One timed phase of the BullMQ workload. Prints the number of jobs and the seconds that they took.
//
//   node bullmq.js add|addBulk|done PORT QUEUE CONCURRENCY SECONDS
const { Queue, Worker } = require('bullmq');

const [phase, port, name, ...numbers] = process.argv.slice(2);
const [concurrency, seconds] = numbers.map(Number);
const connection = { host: '127.0.0.1', port: Number(port), maxRetriesPerRequest: null };
const job = { name: 'job', data: { text: 'x'.repeat(100) }, opts: { removeOnComplete: true } };
const BULK = 100;
const WORKERS = 2;

const now = () => performance.now() / 1000;

function fail(error) {
  console.error(error);
  process.exit(1);
}

// Runs `loops` loops of `add`, which adds `size` jobs, until the time is up.
async function produce(loops, size, add) {
  const start = now();
  let jobs = 0;
  const loop = async () => {
    for (; now() - start < seconds; jobs += size) await add();
  };
  await Promise.all(Array.from({ length: loops }, loop));
  return [jobs, now() - start];
}

// Processes the waiting jobs until none is left or the time is up.
async function work(queue) {
  const waiting = await queue.getWaitingCount();
  const options = { connection, concurrency: Math.ceil(concurrency / WORKERS), autorun: false };
  const workers = Array.from({ length: WORKERS }, () => new Worker(name, async () => {}, options));
  await Promise.all(workers.map((worker) => worker.waitUntilReady()));
  const start = now();
  let jobs = 0;
  return new Promise((resolve) => {
    for (const worker of workers) {
      worker.on('error', fail).on('failed', (_, error) => fail(error));
      worker.on('completed', () => {
        if (++jobs >= waiting || now() - start >= seconds) resolve([jobs, now() - start]);
      });
      worker.run().catch(fail);
    }
  }).finally(() => Promise.all(workers.map((worker) => worker.close())));
}

async function main() {
  const queue = new Queue(name, { connection }).on('error', fail);
  await queue.waitUntilReady();
  const phases = {
    add: () => produce(concurrency, 1, () => queue.add(job.name, job.data, job.opts)),
    addBulk: () => produce(1, BULK, () => queue.addBulk(Array(BULK).fill(job))),
    done: () => work(queue),
  };
  console.log((await phases[phase]()).join(' '));
  await queue.close();
}

main().catch(fail);
