// The README's adapters with the real libraries, and the testing module. No server runs here.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { after, describe, it } from "node:test";
import { insertJob, type SqlConnection } from "countersign-client";
import { createTable, insertedJobs, makeJob } from "countersign-client/testing";
import { sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/node-postgres";
import knex from "knex";
import { CompiledQuery, Kysely, PostgresDialect } from "kysely";
import pg from "pg";
import postgres from "postgres";

const connectionString = process.env.COUNTERSIGN_TEST_POSTGRES_DSN;
assert(connectionString, "set COUNTERSIGN_TEST_POSTGRES_DSN, as make test-typescript does");
const schema = `libraries_${randomBytes(6).toString("hex")}`;
const pool = new pg.Pool({ connectionString });
const viaKnex = knex({ client: "pg", connection: connectionString });
const viaKysely = new Kysely({ dialect: new PostgresDialect({ pool }) });
const viaPostgres = postgres(connectionString, { onnotice: () => undefined, transform: postgres.camel });
after(async () => {
  await pool.query(`DROP SCHEMA ${schema} CASCADE`);
  await Promise.all([pool.end(), viaKnex.destroy(), viaPostgres.end()]);
});

const transactions: Record<string, (use: (db: SqlConnection) => Promise<void>) => Promise<unknown>> = {
  Knex: (use) => viaKnex.transaction((tx) =>
    use({ query: (text, values) => tx.raw(text.replace(/\$\d+/g, "?"), values as string[]) })),
  Kysely: (use) => viaKysely.transaction().execute((tx) =>
    use({ query: (text, values) => tx.executeQuery(CompiledQuery.raw(text, values)) })),
  Drizzle: (use) => drizzle(pool).transaction((tx) =>
    use({ query: (text, values) => tx.execute(sql(Object.assign(text.split(/\$\d+/), { raw: [] }), ...values)) })),
  "postgres.js": (use) => viaPostgres.begin((tx) =>
    use({ query: (text, values) => tx.unsafe(text, values as string[]) })),
};

describe("an adapter", () => {
  const readme = readFileSync(new URL("../README.md", import.meta.url), "utf8");
  const source = readFileSync(new URL("../test/libraries.test.mts", import.meta.url), "utf8");
  const payload = { text: "$1 ? :name", id: 2n ** 63n };
  const options = { runAt: new Date("2100-01-02T03:04:05.678Z"), priority: -3, orderKey: "o", uniqueKey: "u", limitKey: "l", dataSubject: "d", meta: { request: "r 7" }, tenant: "eu" };

  for (const [library, transact] of Object.entries(transactions)) {
    it(`inserts in a transaction of ${library}, as the README says`, async () => {
      const adapter = readme.split("\n").find((line) => line.startsWith(`| ${library} |`))?.split("`")[1];
      assert(adapter && source.includes(`use(${adapter})`));

      await transact((db) => createTable(db, { schema }));
      await transact((db) => insertJob(db, "mail", payload, { schema, id: "a", ...options }));
      await assert.rejects(transact((db) => insertJob(db, "undone", 1, { schema }).then(() => assert.fail("undo"))), /undo/);
      await transact((db) => insertJob(db, "later", [], { schema, delayMs: 1_500 }));
      await transact(async (db) => {
        const [first, second, ...more] = await insertedJobs(db, { schema });
        const ids = { id: first?.id, globalId: first?.globalId, idempotencyId: "a" };
        assert.deepEqual(first, { ...ids, ...options, kind: "mail", payload, attempt: 1, isLastAttempt: false, delayMs: 0 });
        assert.deepEqual([second?.kind, second?.payload, second?.delayMs, second?.tenant, more], ["later", [], 1_500, "default", []]);
      });
    });
  }

  it("is named if a transaction comes without one", async () => {
    await assert.rejects(drizzle(pool).transaction((tx) => insertJob(tx as unknown as SqlConnection, "mail", 1)), /adapters/);
  });
});

it("makes a job as a handler gets it", () => {
  const job = makeJob({ at: new Date(0) }, { attempt: 3 });
  assert.deepEqual([job.payload, job.attempt], [{ at: "1970-01-01T00:00:00.000Z" }, 3]);
  assert.notEqual(job.globalId, makeJob(null).globalId);
});
