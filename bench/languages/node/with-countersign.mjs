// countersign's side. The arguments are "work [CONCURRENCY]", or "record JOBS CALLERS".

import process from "node:process";

import { insertJob, Worker } from "countersign-client";

import { concurrency, recordOrders, report } from "./harness.mjs";

const [command, ...values] = process.argv.slice(2);
if (command === "work") {
  const slots = Number(values[0] ?? concurrency);
  const worker = new Worker({ url: process.env.COUNTERSIGN_URL, token: process.env.COUNTERSIGN_TOKEN, concurrency: slots });
  worker.job("job", async (job) => report(job.payload.number));
  await worker.run();
} else {
  await recordOrders((client, number) => insertJob(client, "job", { number }), ...values.map(Number));
}
