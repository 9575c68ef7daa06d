import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Client, insertJob, NewJob, PartlyRecordedError, RefusedError } from "countersign-client";
import { type Fault, startHttpProxy } from "./proxies.mjs";
import { fewAtOnce, newKind, startServer, token, workToken } from "./server.mjs";

const { url, client, read } = await startServer();

const thousand = Array.from({ length: 1_000 }, (_, n) => n);

describe("reading and cancelling", fewAtOnce, () => {
  it("finds a job by either id, and needs its rights", async () => {
    const kind = newKind();
    const eu = { tenant: "eu" };
    const { id } = await client.record(kind, { order: 42 }, { id: "42", delayMs: 3_600_000, ...eu });
    const job = await client.read(kind, "42", eu);
    assert.deepEqual(await client.read(kind, id, eu), job);
    assert.deepEqual([job.id, job.tenant, job.state, job.payload, job.endedAt], [id, "eu", "waiting", { order: 42 }, undefined]);
    assert.equal(Number(job.dueAt) - Number(job.recordedAt), 3_600_000);

    for (const cancelling of [() => client.cancel(kind, "43", eu), () => client.cancel(kind, "42"), () => client.cancel("other", id, eu)]) {
      await assert.rejects(cancelling, { name: "RefusedError", type: "unknown_occurrence" });
    }
    const worker = new Client({ url, token: workToken, ...eu });
    await assert.rejects(worker.cancel(kind, "42"), { type: "denied" });
    assert.equal((await worker.read(kind, "42")).state, "waiting");

    await client.cancel(kind, id, { reason: "it was paid", ...eu });
    await client.cancel(kind, "42", { reason: "again", ...eu });
    const { state, cancelReason } = await client.read(kind, "42", eu);
    assert.deepEqual([state, cancelReason], ["cancelled", "it was paid"]);
  });

  it("does not report a completed job as cancelled", async () => {
    const kind = newKind();
    const { id } = await client.record(kind, 1);
    const { jobs } = await client.store.claimOccurrences({ worker: kind, triggers: [kind] });
    await client.store.completeOccurrences({ leases: jobs.map(({ lease }) => lease) });
    await assert.rejects(client.cancel(kind, id), { name: "RefusedError", type: "finished" });
  });
});

// These tests run one after another, because a large batch keeps the server from answering others.
describe("recordAll", () => {
  it("gives the jobs the shared options and their own", async () => {
    const kind = newKind();
    const runAt = new Date("2100-01-01");
    const items = [{ n: 0 }, new NewJob({ n: 1 }, { id: "own", priority: 2, runAt, orderKey: undefined })];
    const recorded = await client.recordAll(kind, items, { priority: 1, delayMs: 60_000, orderKey: "o", tenant: "eu" });
    const jobs = await Promise.all(recorded.map(({ id }) => read(id, "eu")));
    const expected = [[recorded[0]?.idempotencyId, '{"n":0}', 1, "o"], ["own", '{"n":1}', 2, "o"]];
    assert.deepEqual(jobs.map((job) => [job.idempotencyId, job.payload, job.priority, job.orderKey]), expected);
    assert.deepEqual((await client.read(kind, "own", { tenant: "eu" })).dueAt, runAt);
    assert.deepEqual(await client.recordAll(kind, []), []);
  });

  it("is the only call that takes a NewJob", async () => {
    const job = new NewJob(1, { id: "own" });
    for (const payload of [job, [job]]) {
      await assert.rejects(client.record(newKind(), payload), { name: "RefusedError", message: /item of recordAll/ });
    }
  });

  it("records a batch whole or not at all", async () => {
    const kind = newKind();
    await client.record(kind, 1, { id: "taken" });
    const first = new NewJob(1, { id: "a" });
    await assert.rejects(client.recordAll(kind, [first, new NewJob(2, { id: "taken" })]), { name: "RefusedError", type: "id_conflict" });
    for (const bad of [NaN, "x".repeat(2 ** 20)]) {
      await assert.rejects(client.recordAll(kind, [first, ...thousand, bad]), { name: "RefusedError", message: /at index 1001/ });
    }
    await assert.rejects(client.read(kind, "a"), { type: "unknown_occurrence" });
  });

  it("divides more than a batch, and repeats one that has got no answer", async (t) => {
    const kind = newKind();
    await client.record(kind, 1, { id: "taken" });
    const faults: Fault[] = ["lose the reply", { status: 200, type: "application/proto" }];
    const proxy = await startHttpProxy(t, url, (_, count) => faults[count - 1]);
    assert.equal((await new Client({ url: proxy.url, token, retryForMs: 1e6 }).recordAll(kind, [1, 2])).length, 2);
    assert.equal((await client.recordAll(kind, Array(13).fill("x".repeat(1_000_000)))).length, 13);

    const error = await client.recordAll(kind, [...thousand, new NewJob(2, { id: "taken" })]).catch((thrown: unknown) => thrown);
    assert(error instanceof PartlyRecordedError && error.cause instanceof RefusedError);
    assert.equal(error.recorded.length, 1_000);
    assert.equal((await client.read(kind, error.recorded[999]?.id ?? "")).payload, 999);
  });

  it("refuses mistakes that would lose jobs", async () => {
    for (const shared of [{ id: "a" }, { uniqueKey: "u" }]) {
      await assert.rejects(client.recordAll("k", [1, 1], shared as object), { type: "malformed", message: /all jobs would share/ });
    }
    await assert.rejects(client.recordAll("k", "text" as never), { type: "malformed", message: /an array/ });
    assert.throws(() => new NewJob(1, { tenant: "eu" } as object), { message: /share a queue/ });
  });
});

it("debounces with replace", async () => {
  const kind = newKind();
  const options = { uniqueKey: "u", replace: true, maxDelayMs: 900_000 };
  const first = await client.record(kind, 1, { ...options, delayMs: 600_000 });
  const second = await client.record(kind, 2, { ...options, delayMs: 3_600_000 });
  const [replaced, job] = [await client.read(kind, first.id), await client.read(kind, second.id)];
  assert.deepEqual([replaced.state, job.state, job.payload], ["cancelled", "waiting", 2]);
  assert.equal(Number(job.dueAt) - Number(replaced.recordedAt), 900_000);

  for (const bad of [{ replace: true }, { ...options, untilEnded: true }, { maxDelayMs: 1 }]) {
    await assert.rejects(client.record(kind, 1, bad), { type: "malformed", message: /replace/ });
  }
  const db = { query: () => assert.fail("it has inserted the job") };
  await assert.rejects(insertJob(db, kind, 1, options), { type: "malformed", message: /no column for replace/ });
});
