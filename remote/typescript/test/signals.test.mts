import assert from "node:assert/strict";
import { it } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { stopAtSignal } from "../dist/signals.js";

it("ignores a copy of a signal for half a second, also if the worker has stopped by then", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const before = { SIGTERM: process.listenerCount("SIGTERM"), SIGINT: process.listenerCount("SIGINT") };
  const heardAfter = async (ms: number) => {
    t.mock.timers.tick(ms);
    await nextTurn();
    return (["SIGTERM", "SIGINT"] as const).filter((signal) => process.listenerCount(signal) > before[signal]);
  };
  const stop = t.mock.fn();
  const stopListening = stopAtSignal(stop);
  process.listeners("SIGTERM").at(-1)?.("SIGTERM");
  assert.equal(stop.mock.callCount(), 1);
  const stopped = stopListening();
  assert.deepEqual(await heardAfter(99), ["SIGTERM", "SIGINT"]);
  assert.deepEqual(await heardAfter(400), ["SIGTERM"]);
  assert.deepEqual(await heardAfter(1), []);
  await stopped;
});
