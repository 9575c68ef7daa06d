// Works the jobs "send-invoice". In this folder:
//
//   (cd ../../typescript && npm ci && npm pack)
//   npm install && npx tsc
//   node worker.mjs
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "countersign-client";

interface Invoice {
  order: string;
}

// Stands in for a mail provider, which ignores a second request with the same key.
const mailer = {
  async send(order: string, { idempotencyKey, signal }: { idempotencyKey: string; signal: AbortSignal }) {
    await sleep(100, undefined, { signal });
    console.log(`order ${order}: sent the invoice with the key ${idempotencyKey}`);
  },
};

const url = process.env.COUNTERSIGN_URL ?? "http://127.0.0.1:7411";
const token = process.env.COUNTERSIGN_TOKEN;

const worker = new Worker({ url, token });
worker.job<Invoice>("send-invoice", async (job, { signal }) => {
  await mailer.send(job.payload.order, { idempotencyKey: job.globalId, signal });
});
await worker.run(); // until SIGTERM
