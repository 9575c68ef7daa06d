import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { copyFileSync, existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { promisify } from "node:util";
import { startNode, startServer, temporaryFolder } from "./server.mjs";

const { url } = await startServer();
const source = join(import.meta.dirname, "..");
const example = join(source, "../examples/typescript");
const folder = temporaryFolder();
const readme = readFileSync(join(source, "README.md"), "utf8");

async function run(cwd: string, command: string, ...args: string[]): Promise<string> {
  return (await promisify(execFile)(command, args, { cwd })).stdout.trim();
}

async function workUntil(file: string, output: string): Promise<void> {
  const worker = startNode([file], url, folder, { PORT: "0" });
  await worker.prints(output);
  worker.child.kill("SIGTERM");
  assert.equal((await worker.ended).code, 0);
}

it("installs from a tarball, and runs the README and the example", async () => {
  const tarball = await run(source, "npm", "pack", "--silent", "--ignore-scripts", "--pack-destination", folder); // dist is built
  assert(readme.includes(tarball) && readFileSync(join(example, "package.json"), "utf8").includes(tarball));
  const { devDependencies } = JSON.parse(readFileSync(join(source, "package.json"), "utf8")) as { devDependencies: Record<string, string> };
  const tools = ["typescript", "@types/node", "@types/pg"].map((name) => `${name}@${devDependencies[name] ?? ""}`);
  await run(folder, "npm", "install", "--prefix", ".", "--prefer-offline", "--no-audit", "--no-fund", `./${tarball}`, ...tools);
  assert(existsSync(join(folder, "node_modules/countersign-client/LICENSE")));
  assert(!existsSync(join(folder, "node_modules/@opentelemetry/api")));

  for (const [, block = ""] of readme.matchAll(/^```ts\n(.*?)^```/gms)) {
    const file = /^\/\/ (\w+\.mts)\n/.exec(block)?.[1];
    assert(file, `the block does not name its file: ${block}`);
    writeFileSync(join(folder, file), block);
  }
  for (const file of ["tsconfig.json", "producer.mts", "worker.mts"]) copyFileSync(join(example, file), join(folder, file));
  writeFileSync(join(folder, "required.cts"), 'import countersign = require("countersign-client"); console.log(countersign.Worker.name);');
  await run(folder, process.execPath, "node_modules/typescript/bin/tsc");

  assert.deepEqual(await startNode(["required.cjs"], url, folder).ended, { code: 0, output: "Worker\n" });
  assert.deepEqual(await startNode(["record.mjs"], url, folder).ended, { code: 0, output: "" });
  await workUntil("work.mjs", "Hello, Ada");
  await workUntil("serve.mjs", "listening");
  const { output } = await startNode(["producer.mjs", "43", "43"], url, folder).ended;
  assert.match(output, /^order 43: recorded as (\w+)\norder 43: already recorded as \1\n$/);
  await workUntil("worker.mjs", "order 43: sent the invoice");
});
