import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { after, describe, it } from "node:test";
import { timestampMs } from "@bufbuild/protobuf/wkt";
import { insertFlow, insertJob, type Job } from "countersign-client";
import { createTable, insertedJobs } from "countersign-client/testing";
import pg from "pg";
import { eventually, fewAtOnce, gate, newKind, startServer } from "./server.mjs";
import { startWorker } from "./workers.mjs";

const connectionString = process.env.COUNTERSIGN_TEST_POSTGRES_DSN;
assert(connectionString, "set COUNTERSIGN_TEST_POSTGRES_DSN, as make test-typescript does");
const schema = `typescript_${randomBytes(6).toString("hex")}`;
const { url, client } = await startServer("-tables", schema, connectionString);
const pool = new pg.Pool({ connectionString });
after(async () => {
  await pool.query(`DROP SCHEMA ${schema} CASCADE`);
  await pool.end();
});

async function transaction(end: "COMMIT" | "ROLLBACK", write: (db: pg.PoolClient) => Promise<void>): Promise<void> {
  const db = await pool.connect();
  try {
    await db.query("BEGIN");
    await write(db);
    await db.query(end);
  } finally {
    db.release(true);
  }
}

function find(trigger: string, idempotencyId: string, namespace = "default") {
  return client.store.getOccurrence({ trigger, idempotencyId, scope: { eventStore: "default", namespace } }).catch(() => undefined);
}

describe("insertJob", fewAtOnce, () => {
  it("gives a job after a commit, and none after a rollback", async (t) => {
    const kind = newKind();
    const got = gate<Job>();
    startWorker(t, { url }, kind, got.open);
    await transaction("ROLLBACK", (db) => insertJob(db, kind, 1, { schema, id: "undone" }));
    await transaction("COMMIT", (db) => insertJob(db, kind, 2, { schema, id: "kept" }));
    assert.equal((await got.opened).idempotencyId, "kept");
    assert.equal(await find(kind, "undone"), undefined);
  });

  it("delivers each payload as it is, in order", async (t) => {
    const kind = newKind();
    const payloads = [["a", "b"], [], "text", "", '{"a": 1}', "\0'😀", 0, 1e21, 0.1 + 0.2, false, null, { a: [{}] }];
    const got: unknown[] = [];
    startWorker(t, { url }, kind, (job) => got.push(job.payload));
    const db = new pg.Client({ connectionString });
    await db.connect();
    t.after(() => db.end());
    for (const payload of payloads) await insertJob(db, kind, payload, { schema, orderKey: "o" });
    await eventually(() => got.length === payloads.length);
    assert.deepEqual(got, payloads);
  });

  it("stores the options", async () => {
    const kind = newKind();
    const runAt = new Date("2100-01-02T03:04:05.678Z");
    await transaction("COMMIT", async (db) => {
      await insertJob(db, kind, 1, { schema, id: "a", runAt, priority: -3, orderKey: "o", uniqueKey: "u", limitKey: "l", tenant: "eu" });
      await insertJob(db, kind, 1, { schema, id: "b", delayMs: 2 ** 32 });
      await insertFlow(db, "review", 1, { schema, id: "c" });
    });
    const a = await eventually(() => find(kind, "a", "eu"));
    assert.deepEqual([a.notBefore && timestampMs(a.notBefore), a.priority, a.orderKey, a.uniqueKey, a.limitKey], [runAt.getTime(), -3, "o", "u", "l"]);
    const { notBefore, recordedAt } = await eventually(() => find(kind, "b"));
    assert(notBefore && recordedAt);
    assert.equal(Math.round((timestampMs(notBefore) - timestampMs(recordedAt)) / 3_600_000), Math.round(2 ** 32 / 3_600_000));
    await eventually(() => find("countersign.flow:review", "c"));
    assert.deepEqual(await client.signalFlow("review", "c", "scored", 1), { alreadySent: false });
  });

  it("names the handler's job as the cause", async (t) => {
    const [kind, childKind] = [newKind(), newKind()];
    startWorker(t, { url }, kind, () => transaction("COMMIT", (db) => insertJob(db, childKind, 1, { schema, id: "child" })));
    const { id } = await client.record(kind, 1);
    assert.equal((await eventually(() => find(childKind, "child"))).cause, `job/${id}`);
  });

  it("keeps its row if a test prepares the table of a real store", async () => {
    const kind = newKind();
    await transaction("ROLLBACK", async (db) => {
      await insertJob(db, kind, 1, { schema });
      await createTable(db, { schema });
      assert((await insertedJobs(db, { schema })).some((job) => job.kind === kind));
    });
  });

  it("refuses a pool and a bad row", async () => {
    // @ts-expect-error -- the compiler refuses it too
    await assert.rejects(insertJob(pool, "k", 1, { schema }), { name: "RefusedError", message: /outside of your transaction/ });
    await assert.rejects(transaction("COMMIT", (db) => insertJob(db, "k:give-up", 1, { schema })), { code: "23514" });
    await assert.rejects(transaction("COMMIT", (db) => insertJob(db, "k", 1, { schema: 'x"y' })), /x"y\.new_jobs" does not exist/);
  });
});
