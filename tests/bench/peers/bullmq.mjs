// Runs the job workloads of tests/bench/workloads with BullMQ. workloads.py describes the commands.
// Usage: node bullmq.mjs [--pipelining] HOST:PORT
import process from "node:process";
import { performance } from "node:perf_hooks";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import * as backlog from "./backlog.mjs";

const [host, port] = process.argv.at(-1).split(":");
const connection = { host, port: Number(port), enableAutoPipelining: process.argv.includes("--pipelining") };
const micros = (millis) => Math.round(millis * 1000);
const IN_FLIGHT = 500;
const BULK_JOBS = 1000;
const RETRY_DELAY = 200;
let stopWorkers;
let workers;
let calls;
let prepared;

async function work(name, concurrency, count, failures, lifetime) {
  calls = 0;
  const handler = async (job) => {
    calls += 1;
    if (job.attemptsMade < failures) throw new Error("the service is down");
    const results = job.name === "final" ? Object.values(await job.getChildrenValues()) : [];
    return results.reduce((sum, result) => sum + result, job.data + 1);
  };
  const start = () => new Worker(name, handler, { connection, concurrency });
  const stopped = new Promise((resolve) => {
    stopWorkers = () => resolve(true);
  });
  const first = Array.from({ length: count }, start);
  await Promise.all(first.map((worker) => worker.waitUntilReady()));
  workers = first.map(async (worker, index) => {
    for (let time = (lifetime * (index + 1)) / count; ; time = lifetime) {
      const isStopped = await (lifetime ? Promise.race([stopped, sleep(time, false)]) : stopped);
      await worker.close();
      if (isStopped) return;
      worker = start();
      await worker.waitUntilReady();
    }
  });
  return "ready";
}

async function stop() {
  stopWorkers();
  await Promise.all(workers);
  return calls;
}

/** Opens a queue, and runs one job on it. */
async function open(name, isRetried = false) {
  const queue = new Queue(name, { connection });
  const events = new QueueEvents(name, { connection });
  queue.setMaxListeners(0);
  await events.waitUntilReady();
  const retries = isRetried ? { attempts: 3, backoff: { type: "fixed", delay: RETRY_DELAY } } : {};
  const options = (number) => ({ jobId: `job-${number}`, ...retries });
  const add = (number) => queue.add("job", number, options(number));
  const addRange = (first, length) =>
    queue.addBulk(Array.from({ length }, (_, index) => ({ name: "job", data: first + index, opts: options(first + index) })));
  const expect = async (job, expected) => {
    const result = await job.waitUntilFinished(events);
    if (result !== expected) throw new Error(`${job.id} returned ${result}`);
  };
  await expect(await add(0), 1);
  return { queue, add, addRange, expect, close: () => Promise.all([events.close(), queue.close()]) };
}

async function jobs(name, inFlight, millis) {
  const { add, expect, close } = await open(name);
  const runJob = async (number) => {
    const start = performance.now();
    await expect(await add(number), number + 1);
    return performance.now() - start;
  };
  const latencies = [];
  const start = performance.now();
  let next = 1;
  const caller = async () => {
    while (performance.now() - start < millis) latencies.push(await runJob(next++));
  };
  await Promise.all(Array.from({ length: inFlight }, caller));
  const elapsed = performance.now() - start;
  await close();
  latencies.sort((a, b) => a - b);
  return `${latencies.length} ${micros(elapsed)} ${micros(latencies[latencies.length >> 1])}`;
}

/** Runs batches of jobs for some time. A batch gets its first number, and returns its number of jobs. */
async function repeat(name, millis, batch, isRetried = false) {
  const opened = await open(name, isRetried);
  const start = performance.now();
  let count = 0;
  while (performance.now() - start < millis) count += await batch(opened, count + 1);
  const elapsed = performance.now() - start;
  await opened.close();
  return `${count} ${micros(elapsed)} 0`;
}

async function forEach(count, action) {
  let next = 0;
  const caller = async () => {
    while (next < count) await action(next++);
  };
  await Promise.all(Array.from({ length: IN_FLIGHT }, caller));
}

/** Submits batches, each once the last job of the one before the previous has finished. */
async function bulk(name, size, millis) {
  const { addRange, expect, close } = await open(name);
  const start = performance.now();
  let added = [];
  let count = 0;
  while (performance.now() - start < millis) {
    const last = added.at(-1);
    added = await addRange(count + 1, size);
    if (last) await expect(last, count + 1);
    count += size;
  }
  await forEach(size, (index) => expect(added[index], added[index].data + 1));
  const elapsed = performance.now() - start;
  await close();
  return `${count} ${micros(elapsed)} 0`;
}

function storm(name, count, millis) {
  const batch = async ({ addRange, expect }, first) => {
    const added = [];
    while (added.length < count) {
      added.push(...(await addRange(first + added.length, Math.min(BULK_JOBS, count - added.length))));
    }
    await forEach(count, (index) => expect(added[index], first + index + 1));
    return count;
  };
  return repeat(name, millis, batch, true);
}

/** Groups are part of BullMQ Pro, so these jobs have no order. */
function keys(name, count, millis) {
  return repeat(name, millis, async ({ queue, add, expect }, first) => {
    const added = [];
    await queue.pause();
    await forEach(2 * count, async (index) => {
      added[index] = await add(first + index);
    });
    await queue.resume();
    await forEach(2 * count, (index) => expect(added[index], first + index + 1));
    return 2 * count;
  });
}

async function fanOut(name, shards, millis) {
  const flows = new FlowProducer({ connection });
  const reply = await repeat(name, millis, async ({ expect }, number) => {
    const children = Array.from({ length: shards }, () => ({ name: "job", queueName: name, data: number }));
    const { job } = await flows.add({ name: "final", queueName: name, data: number, children });
    await expect(job, (shards + 1) * (number + 1));
    return shards + 1;
  });
  await flows.close();
  return reply;
}

async function prepare(name) {
  await prepared?.close();
  prepared = new Queue(name, { connection });
  await prepared.waitUntilReady();
  return "ready";
}

function submit(name, count, bytes) {
  return backlog.submit(count, bytes, (payloads) => prepared.addBulk(payloads.map((data) => ({ name: "job", data }))));
}

function drain(name, count, bytes, concurrency, millis) {
  return backlog.drain(count, bytes, millis, (handler) => {
    const worker = new Worker(name, (job) => handler(job.data), { connection, concurrency });
    return () => worker.close();
  });
}

async function remove(name, count) {
  const completed = await prepared.getCompletedCount();
  await prepared.obliterate({ force: true });
  return count - completed;
}

const commands = { work, stop, jobs, bulk, storm, keys, "fan-out": fanOut, prepare, submit, drain, remove };
for await (const line of createInterface({ input: process.stdin })) {
  const [command, name, ...numbers] = line.split(" ");
  process.stdout.write(`${await commands[command](name, ...numbers.map(Number))}\n`);
}
await prepared?.close();
