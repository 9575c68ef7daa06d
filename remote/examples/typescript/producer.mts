// Records a job "send-invoice" for each order, as in: node producer.mjs 42 43
// worker.mts says how to build it.
import { Client } from "countersign-client";

const url = process.env.COUNTERSIGN_URL ?? "http://127.0.0.1:7411";
const client = new Client({ url, token: process.env.COUNTERSIGN_TOKEN });

for (const order of process.argv.slice(2)) {
  // The id comes from your data, so that it is the same after a crash.
  const job = await client.record("send-invoice", { order }, { id: `order-${order}` });
  console.log(`order ${order}: ${job.alreadyRecorded ? "already recorded" : "recorded"} as ${job.id}`);
}
