import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "countersign-client";

export const token = "a".repeat(32);
/** Has only the right work. */
export const workToken = "w".repeat(32);
/** Has all rights, but only for the tenant eu. */
export const tenantToken = "t".repeat(32);

/** The options of a suite. Its tests share a server, and a worker gives a server only a few seconds to answer. */
export const fewAtOnce = { concurrency: 4 };

/** Only guards against a hang. */
export const patienceMs = 300_000;

const scopes = [{ eventStore: "default" }];
const rights = ["record", "work", "define", "read", "register", "operate", "signal-flows", "cancel-flows", "read-flows"];

export function temporaryFolder(): string {
  const folder = mkdtempSync(join(tmpdir(), "countersign-"));
  process.once("exit", () => rmSync(folder, { recursive: true, force: true }));
  return folder;
}

/** Runs countersign-server until the end of the file's tests. By default, it has a new SQLite store. */
export async function startServer(...args: string[]) {
  const command = process.env.COUNTERSIGN_TEST_SERVER;
  assert(command, "set COUNTERSIGN_TEST_SERVER to the path of countersign-server, as make test-typescript does");
  const folder = temporaryFolder();
  const callers = [
    { name: "tests", token, scopes, rights },
    { name: "only-work", token: workToken, scopes, rights: ["work"] },
    { name: "eu", token: tenantToken, scopes: [{ eventStore: "default", namespace: "eu" }], rights },
  ];
  writeFileSync(join(folder, "tokens.json"), JSON.stringify({ callers }));
  const flags = ["-create", "-keep", "forever", "-listen", "127.0.0.1:0", "-tokens", "tokens.json"];
  const server = spawn(command, [...flags, ...(args.length > 0 ? args : ["jobs.db"])], { cwd: folder });
  let log = "";
  server.stderr.on("data", (data) => (log += String(data)));
  const closed = once(server, "close");
  const stop = async (signal: NodeJS.Signals = "SIGKILL") => {
    server.kill(signal);
    await closed;
  };
  process.once("exit", () => server.kill("SIGKILL"));
  after(() => stop());
  const [line] = (await Promise.race([once(server.stdout, "data"), closed])) as [unknown];
  const url = /listening on (\S+)/.exec(String(line))?.[1];
  assert(url, log);
  const client = new Client({ url, token, retryForMs: patienceMs });

  const read = (id: string, namespace = "default") => client.store.getOccurrence({ id, scope: { eventStore: "default", namespace } });
  /** Waits until a job has the state, and returns it. */
  const reaches = (id: string, state: string) =>
    eventually(async () => {
      const job = await read(id);
      return job.state === state && job;
    });
  return { url, client, read, reaches, stop };
}

/** Tests share a server, and keep apart by their kinds. */
export function newKind(): string {
  return `kind-${randomUUID()}`;
}

export async function eventually<T>(find: () => T | Promise<T>): Promise<Exclude<T, false | undefined>> {
  for (let tries = 0; tries < patienceMs / 100; tries++) {
    const found = await find();
    if (found !== false && found !== undefined) return found as Exclude<T, false | undefined>;
    await sleep(Math.min(10 * tries, 100));
  }
  assert.fail(`this has never become true: ${String(find)}`);
}

/** A promise that a test resolves. */
export function gate<T = void>(): { opened: Promise<T>; open: (value: T) => void } {
  let open: (value: T) => void = () => undefined;
  const opened = new Promise<T>((resolve) => (open = resolve));
  return { opened, open };
}

/** Runs an ES module in a process of its own, in which the package can be imported. */
export function startProgram(source: string, url: string, env = {}) {
  return startNode(["--input-type=module", "--eval", source], url, import.meta.dirname, env);
}

export function startNode(args: string[], url: string, cwd: string, env = {}) {
  const child = spawn(process.execPath, args, { cwd, env: { ...env, COUNTERSIGN_URL: url, COUNTERSIGN_TOKEN: token } });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (data) => (output += String(data)));
  process.once("exit", () => child.kill("SIGKILL"));
  return {
    child,
    prints: (text: string) => eventually(() => output.includes(text) || (child.exitCode ? assert.fail(output) : false)),
    ended: once(child, "close").then(([code]: unknown[]) => ({ code, output })),
  };
}

process.setMaxListeners(100); // for the clean-ups above
