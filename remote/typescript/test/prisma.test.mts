// The README's adapters with the real Prisma. It is too large for the package's own dependencies, so only make thorough installs it.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { it } from "node:test";
import { fileURLToPath } from "node:url";
import { createTable, insertedJobs } from "countersign-client/testing";
import pg from "pg";

const source = fileURLToPath(new URL("..", import.meta.url));
const readme = readFileSync(join(source, "README.md"), "utf8");
const packages = ["prisma@7.10.1", "@prisma/client@7.10.1", "@prisma/adapter-pg@7.10.1", "@prisma/orm-postgres@8.0.1", "pg@8.23.1"];

function adapterOf(library: string): string {
  const adapter = readme.split("\n").find((line) => line.startsWith(`| ${library} |`))?.split("`")[1];
  assert(adapter, library);
  return adapter;
}

const prismaSchema = `
generator client {
  provider            = "prisma-client"
  output              = "generated"
  moduleFormat        = "esm"
  importFileExtension = "js"
}
datasource db {
  provider = "postgresql"
}
`;

/** Returns a user's program. With each version of Prisma, it commits two jobs and rolls one back. */
const programFor = (schema: string): string => `
import assert from "node:assert/strict";
import { PrismaPg } from "@prisma/adapter-pg";
import { defineContract, postgres15, postgresDriver } from "@prisma/orm-postgres/contract-builder";
import postgres from "@prisma/orm-postgres/runtime";
import { insertJob, type SqlConnection } from "countersign-client";
import { PrismaClient } from "./generated/client.js";

const schema = "${schema}";
const url = process.env.COUNTERSIGN_TEST_POSTGRES_DSN ?? "";

async function insert(kind: string, transact: (use: (db: SqlConnection) => Promise<void>) => Promise<unknown>): Promise<void> {
  await transact((db) => insertJob(db, kind, { text: "$1 ?", id: 2n ** 63n }, { schema, runAt: new Date(4e12), priority: -3 }));
  await assert.rejects(transact((db) => insertJob(db, kind, "undone", { schema }).then(() => assert.fail("undo"))), /undo/);
  await transact((db) => insertJob(db, kind, [], { schema, delayMs: 1_500 }));
}

const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: url }) });
await insert("seven", (use) => prisma.$transaction((tx) => use(${adapterOf("Prisma 7")}), { maxWait: 60_000, timeout: 60_000 }));
await prisma.$disconnect();

const contract = defineContract({ requiredCapabilities: [...postgres15, ...postgresDriver] }, () => ({ models: {} }));
const db = postgres({ contract, url });
await insert("eight", (use) => db.transaction((tx) => use(${adapterOf("Prisma 8")})));
await db.close();
`;

const skip = !process.env.COUNTERSIGN_TEST_THOROUGH && "rare: make thorough runs it";

it("inserts in a transaction of Prisma 7 and 8, as the README says", { skip }, async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "prisma-"));
  const schema = `prisma_${randomBytes(6).toString("hex")}`;
  const pool = new pg.Pool({ connectionString: process.env.COUNTERSIGN_TEST_POSTGRES_DSN });
  t.after(async () => {
    rmSync(folder, { recursive: true });
    await pool.query(`DROP SCHEMA ${schema} CASCADE`);
    await pool.end();
  });
  await createTable(pool, { schema });

  const env = { ...process.env, CHECKPOINT_DISABLE: "1" }; // Prisma's CLI would report its use
  const run = (command: string, ...args: string[]): void => {
    execFileSync(command, args, { cwd: folder, env, stdio: ["ignore", "inherit", "inherit"] });
  };
  writeFileSync(join(folder, "package.json"), JSON.stringify({ type: "module" }));
  writeFileSync(join(folder, "schema.prisma"), prismaSchema);
  writeFileSync(join(folder, "main.ts"), programFor(schema));
  run("npm", "install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline", "--loglevel=error", ...packages);
  symlinkSync(source, join(folder, "node_modules", "countersign-client"));
  run("node_modules/.bin/prisma", "generate");
  run(join(source, "node_modules/.bin/tsc"), "--strict", "--skipLibCheck", "--module", "nodenext", "--types", "node", "main.ts");
  run(process.execPath, "main.js");

  const jobs = await insertedJobs(pool, { schema });
  assert.deepEqual(
    jobs.map((job) => [job.kind, job.payload, job.runAt, job.priority, job.delayMs]),
    ["seven", "eight"].flatMap((kind) => [
      [kind, { text: "$1 ?", id: 2n ** 63n }, new Date(4e12), -3, 0],
      [kind, [], undefined, 0, 1_500],
    ]),
  );
});
