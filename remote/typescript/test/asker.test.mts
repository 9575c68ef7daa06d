import assert from "node:assert/strict";
import { it } from "node:test";
import { gate, newKind, startServer } from "./server.mjs";
import { startWorker } from "./workers.mjs";

const { url, client } = await startServer();

it("stores who has asked for a job with a unique key", async (t) => {
  const [kind, next] = [newKind(), newKind()];
  const recorded = gate();
  startWorker(t, { url }, kind, async () => {
    await client.record(next, 1, { uniqueKey: "7" });
    recorded.open();
  });
  await client.record(kind, 1, { dataSubject: "ada" });
  await recorded.opened;
  const scope = { eventStore: "default", namespace: "default" };
  const { jobs } = await client.store.claimOccurrences({ scope, worker: "w", triggers: [next] });
  assert.equal(jobs[0]?.label, "countersign.label:000000000000ebe1e8aab7c4091bf400/");
});
