// Runs the backlog workloads of tests/bench/workloads with graphile-worker. workloads.py describes the commands.
// Usage: node graphile.mjs LOCAL_QUEUE_SIZE HOST:PORT
import process from "node:process";
import { createInterface } from "node:readline";
import { Logger, makeWorkerUtils, run } from "graphile-worker";
import * as backlog from "./backlog.mjs";

const JOBS = "graphile_worker._private_jobs";
const [localQueueSize, address] = process.argv.slice(2);
const connectionString = `postgres://bench@${address}/postgres`;
// The default logger prints a line for each job.
const logger = new Logger(() => (level, message) => {
  if (level === "error") console.error(message);
});
let utils;
const query = (text) => utils.withPgClient((client) => client.query(text));

async function prepare() {
  utils ??= await makeWorkerUtils({ connectionString, logger });
  await query(`analyze ${JOBS}`);
  return "ready";
}

function submit(name, jobs, bytes) {
  return backlog.submit(jobs, bytes, (payloads) => utils.addJobs(payloads.map((payload) => ({ identifier: name, payload }))));
}

function drain(name, jobs, bytes, concurrentJobs, millis) {
  const worker = { concurrentJobs, localQueue: { size: Number(localQueueSize) }, completeJobBatchDelay: 0 };
  return backlog.drain(jobs, bytes, millis, async (handler) => {
    const options = { connectionString, logger, noHandleSignals: true, parsedCronItems: [], preset: { worker } };
    const runner = await run({ ...options, taskList: { [name]: handler } });
    return () => runner.stop();
  });
}

/** graphile-worker deletes a job when it succeeds. */
async function remove() {
  const { rows } = await query(`select count(*) from ${JOBS}`);
  await query(`truncate ${JOBS}`);
  return rows[0].count;
}

const commands = { prepare, submit, drain, remove };
for await (const line of createInterface({ input: process.stdin })) {
  const [command, name, ...numbers] = line.split(" ");
  process.stdout.write(`${await commands[command](name, ...numbers.map(Number))}\n`);
}
await utils?.release();
