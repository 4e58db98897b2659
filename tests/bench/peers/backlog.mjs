// What bullmq.mjs and graphile.mjs share: the commands `submit` and `drain`, which workloads.py describes.
import { performance } from "node:perf_hooks";
import { setTimeout as sleep } from "node:timers/promises";

const BATCH_JOBS = 1000;
const micros = (millis) => Math.round(millis * 1000);

/** `add` submits a list of payloads. */
export async function submit(jobs, bytes, add) {
  const padding = "x".repeat(bytes);
  const start = performance.now();
  for (let first = 0; first < jobs; first += BATCH_JOBS) {
    await add(Array.from({ length: Math.min(BATCH_JOBS, jobs - first) }, (_, index) => ({ n: first + index, p: padding })));
  }
  return micros(performance.now() - start);
}

/** `work` starts a worker with a handler of payloads, and returns a function that stops it gracefully. */
export async function drain(jobs, bytes, millis, work) {
  const { promise: ended, resolve: end } = Promise.withResolvers();
  const runs = new Uint32Array(jobs);
  let [calls, busy, first, last] = [0, 0, Infinity, 0];
  const start = performance.now();
  const stop = await work(async ({ n, p }) => {
    if (millis) {
      const entered = performance.now();
      await sleep(millis);
      last = performance.now();
      first = Math.min(first, entered);
      busy += last - entered;
    }
    if (p.length === bytes) runs[n] += 1;
    if (++calls === jobs) end();
  });
  await ended;
  await stop();
  const elapsed = performance.now() - start;
  return [runs.filter((count) => count === 1).length, ...[elapsed, busy, millis && last - first].map(micros)].join(" ");
}
