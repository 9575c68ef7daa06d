// The worker on the TypeScript package. It does the same as worker_test.go.

import { existsSync, readFileSync, rmSync, writeSync } from "node:fs";
import { basename } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { NotYet, Worker } from "../../../typescript/dist/index.js";

const plan = JSON.parse(process.env.COUNTERSIGN_TEST_WORKER_PLAN);

function report(event, job, attempt) {
  writeSync(1, `${event} ${plan.name} ${job} ${attempt}\n`);
}

async function awaitOrder(path, signal) {
  while (!signal.aborted) {
    if (existsSync(path)) {
      const order = readFileSync(path, "utf8");
      rmSync(path);
      return order;
    }
    await sleep(100, undefined, { signal }).catch(() => undefined);
  }
  return "stop";
}

const worker = new Worker({
  url: plan.url,
  token: plan.token,
  http2: plan.http2,
  concurrency: plan.concurrency,
  leaseMs: plan.lease * 1000,
  timeoutMs: plan.timeout * 1000,
  stopTimeoutMs: plan.stopTimeout * 1000,
});

worker.job("obey-orders", async (job, { signal }) => {
  report("begin", basename(job.payload), job.attempt);
  const end = await awaitOrder(job.payload, signal);
  report(end, basename(job.payload), job.attempt);
  if (end === "fail") throw new Error("as ordered");
  if (end === "postpone") throw new NotYet(1000);
  if (end === "hang") await new Promise(() => undefined);
  if (end === "stop") signal.throwIfAborted();
});

report("ready", "-", 0);
await worker.run();
