// Compares the package and the server with the released packages, which come from the repository's history.
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { describe, it } from "node:test";
import ts from "typescript";
import { describeApi } from "./api.mjs";
import { temporaryFolder } from "./server.mjs";

/** The newest comes first. Only make thorough compares with the earlier ones. */
const releases = [
  "4fd670cb135a9e98f4d1d060257b069542b11ed1",
  "ca8f5f80317eceb507898bfffdbb924ae2140377",
  "751d019a9f3a069e9d5fa09d00340252fc848035",
  "970ce01345e6235bf4f5b2c701232fc9d733a95f",
  "99c6fa69632db779d178905a3d2f75e0cdcfd132",
  "f4bb3b178eeba1e02d5f39517a5da5c5bdbb7bd7",
  "402231e667c6f59392dd3df2e20f3c1fdea07bb3",
  "5553ce6614e1e7af5eae3a1546112d6bad5fdd16",
  "6918a618cccd0176c958fdecccfc562a852cc486",
];
const isThorough = process.env.COUNTERSIGN_TEST_THOROUGH === "1";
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

for (const commit of isThorough ? releases : releases.slice(0, 1)) {
  describe(`release ${commit.slice(0, 8)}`, () => {
    const released = checkOut(commit);

    it("has no API that this version lacks", () => {
      const promised = describeApi(released);
      assert(promised.has("Worker(0).concurrency can be number"));
      const kept = describeApi(current);
      const lost = [...promised].filter((line) => !kept.has(line));
      assert.deepEqual(lost, []);
    });

    it("works with this server", () => {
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
  });
}
