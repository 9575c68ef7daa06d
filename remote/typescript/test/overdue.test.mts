// These tests move the clock of their process, so they have a file of their own and run one after another.

import assert from "node:assert/strict";
import { it, type TestContext } from "node:test";
import { eventually, gate, newKind, startServer } from "./server.mjs";
import { startWorker } from "./workers.mjs";

const { url, client, read, reaches } = await startServer();

/** Returns a function that waits for a new timer of a given length, moves the clock by that much, and runs the timer. */
function mockClock(t: TestContext): (ms: number) => Promise<void> {
  const realNow = performance.now.bind(performance);
  let offsetMs = 0;
  t.mock.method(performance, "now", () => realNow() + offsetMs);
  const timers = t.mock.method(globalThis, "setTimeout").mock;
  return async (ms) => {
    const timer = await eventually(() => timers.calls.find(({ arguments: [, delayMs = 0] }) => Math.abs(delayMs - ms) < ms / 10));
    timers.resetCalls();
    offsetMs += ms + 1;
    timer.arguments[0]();
  };
}

it("past the default timeout, a job is failing and can still complete", async (t) => {
  const kind = newKind();
  const skip = mockClock(t);
  const [begun, end] = [gate(), gate()];
  startWorker(t, { url, attend: false, concurrency: 1, leaseMs: 600_000 }, kind, () => (begun.open(), end.opened));
  const { id } = await client.record(kind, 1);
  await begun.opened;
  await skip(300_000);
  await skip(10_000);
  assert.match((await eventually(async () => read(id).then((job) => job.failingSince && job))).lastError, /timeout/);
  end.open();
  const { attempt, failingSince } = await reaches(id, "completed");
  assert.deepEqual({ attempt, failingSince }, { attempt: 1, failingSince: undefined });
});
