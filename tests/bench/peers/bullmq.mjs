// Runs the job workloads of tests/bench/workloads with BullMQ. workloads.py describes the commands.
// Usage: node bullmq.mjs [--pipelining] HOST:PORT
import process from "node:process";
import { performance } from "node:perf_hooks";
import { createInterface } from "node:readline";
import { Queue, QueueEvents, Worker } from "bullmq";

const [host, port] = process.argv.at(-1).split(":");
const connection = { host, port: Number(port), enableAutoPipelining: process.argv.includes("--pipelining") };
const micros = (millis) => Math.round(millis * 1000);
let worker;
let calls;

async function work(name, concurrency) {
  calls = 0;
  const handler = async (job) => {
    calls += 1;
    return job.data + 1;
  };
  worker = new Worker(name, handler, { connection, concurrency });
  await worker.waitUntilReady();
  return "ready";
}

async function stop() {
  await worker.close();
  return calls;
}

async function jobs(name, inFlight, millis) {
  const queue = new Queue(name, { connection });
  const events = new QueueEvents(name, { connection });
  queue.setMaxListeners(0);
  await events.waitUntilReady();
  const runJob = async (number) => {
    const start = performance.now();
    const job = await queue.add("job", number, { jobId: `job-${number}` });
    const result = await job.waitUntilFinished(events);
    if (result !== number + 1) throw new Error(`${job.id} returned ${result}`);
    return performance.now() - start;
  };
  await runJob(0);
  const latencies = [];
  const start = performance.now();
  let next = 1;
  const caller = async () => {
    while (performance.now() - start < millis) latencies.push(await runJob(next++));
  };
  await Promise.all(Array.from({ length: inFlight }, caller));
  const elapsed = performance.now() - start;
  await Promise.all([events.close(), queue.close()]);
  latencies.sort((a, b) => a - b);
  return `${latencies.length} ${micros(elapsed)} ${micros(latencies[latencies.length >> 1])}`;
}

for await (const line of createInterface({ input: process.stdin })) {
  const [command, name, ...numbers] = line.split(" ");
  process.stdout.write(`${await { work, stop, jobs }[command](name, ...numbers.map(Number))}\n`);
}
