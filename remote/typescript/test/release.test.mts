// Runs tests of the newest released package, from the repository's history, against this server.
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { it } from "node:test";
import ts from "typescript";
import { temporaryFolder } from "./server.mjs";

const release = "52474a1988c30141ab334f5978267894b1e492b3";
const current = dirname(import.meta.dirname);

/** The release's own tests that use each kind of call. Most others test only the package. */
const serverTests = [
  "records a job with its options, once",
  "starts, signals and cancels a flow",
  "works a job, with http2: false",
  "works a job, with http2: true",
  "stores whatever a handler throws",
  "counts no attempt after NotYet",
  "pauses only the key of a throttled job",
  "stops the handler of a cancelled job, and frees its order key",
  "gives a job after a commit, and none after a rollback",
];

function checkOut(commit: string): string {
  const folder = temporaryFolder();
  const archive = join(folder, "release.tar");
  execFileSync("git", ["archive", "--output", archive, commit, "."], { cwd: current });
  execFileSync("tar", ["-xf", archive], { cwd: folder });
  symlinkSync(join(current, "node_modules"), join(folder, "node_modules"));
  return folder;
}

/** Is much faster than tsc, because it does not check the types again. */
function transpile(from: string, to: string, module: ts.ModuleKind): void {
  const compilerOptions = { module, target: ts.ScriptTarget.ES2023 };
  for (const name of readdirSync(from, { recursive: true, encoding: "utf8" }).filter((name) => /\.m?ts$/.test(name))) {
    const output = join(to, name.replace(/ts$/, "js"));
    mkdirSync(dirname(output), { recursive: true });
    writeFileSync(output, ts.transpile(readFileSync(join(from, name), "utf8"), compilerOptions));
  }
}

it("the released package works with this server", () => {
  const released = checkOut(release);
  transpile(join(released, "src"), join(released, "dist"), ts.ModuleKind.CommonJS);
  transpile(join(released, "test"), join(released, "build"), ts.ModuleKind.ES2022);
  const patterns = serverTests.map((name) => `--test-name-pattern=^${name}$`);
  const files = ["client", "worker", "sql"].map((name) => `build/${name}.test.mjs`);
  const env = { ...process.env, NODE_TEST_CONTEXT: undefined }; // with it, Node.js runs no tests inside a test
  const args = ["--test", "--test-reporter=tap", "--test-timeout=200000", ...patterns, ...files];
  const { status, stdout, stderr } = spawnSync(process.execPath, args, { cwd: released, env, encoding: "utf8" });
  assert.equal(status, 0, stdout + stderr);
  assert.match(stdout, new RegExp(`^# pass ${serverTests.length}$`, "m"));
});
