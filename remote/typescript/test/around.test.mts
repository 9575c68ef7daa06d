import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { describe, it } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { type Around, Discard, type Job, Never } from "countersign-client";
import { fewAtOnce, gate, newKind, startServer } from "./server.mjs";
import { startWorker } from "./workers.mjs";

const { url, client, read, reaches } = await startServer();

async function fail(): Promise<never> {
  await nextTurn();
  throw new Error("the handler has failed");
}

describe("the hook around handlers", fewAtOnce, () => {
  it("gives them its context, and sees what they throw or return as an error", async (t) => {
    const kind = newKind();
    const tenant = new AsyncLocalStorage<string>();
    const seen: unknown[] = [];
    const around: Around = (job, next) => tenant.run(job.tenant, next).catch((error: unknown) => seen.push(error));
    const reason = new Discard("it is void");
    const handler = (job: Job) => (assert.equal(tenant.getStore(), "default"), job.payload === "void" ? reason : undefined);
    startWorker(t, { url, around }, kind, handler, { attempts: 1 });
    await reaches((await client.record(kind, "good")).id, "completed");
    await reaches((await client.record(kind, "void")).id, "cancelled");
    assert.deepEqual(seen, [reason]);
  });

  const mistakes: [string, Around, RegExp][] = [
    ["drops the error", (_, next) => next().catch(() => undefined), /the handler has failed/],
    ["does not await next", (_, next) => void next(), /the handler has failed/],
    ["does not call next", () => undefined, /without calling next/],
    ["calls next twice", (_, next) => next().catch(next), /next once/],
    ["throws another error", (_, next) => next().catch(() => Promise.reject(new Never("another"))), /another/],
  ];
  for (const [name, around, lastError] of mistakes) {
    it(`completes no failed job if it ${name}`, async (t) => {
      const kind = newKind();
      startWorker(t, { url, around }, kind, fail, { attempts: 1 });
      assert.match((await reaches((await client.record(kind, 1)).id, "quarantined")).lastError, lastError);
    });
  }

  const untilAborted = (signal: AbortSignal) => once(signal, "abort");
  const stops: [string, (signal: AbortSignal) => Promise<unknown>, Error, string][] = [
    ["a handler that returns", untilAborted, new Never("unknown"), "waiting"],
    ["a call that is aborted", (signal) => sleep(1e6, undefined, { signal }), new Discard("unknown"), "waiting"],
    ["a real error", (signal) => untilAborted(signal).then(fail), new Never("unknown"), "quarantined"],
  ];
  for (const [name, work, verdict, state] of stops) {
    it(`leaves the job ${state} if it translates ${name} at a stop`, async (t) => {
      const kind = newKind();
      const begun = gate();
      const around: Around = (_, next) => next().catch(() => Promise.reject(verdict));
      const { stop } = startWorker(t, { url, around, stopTimeoutMs: 0 }, kind, async (_, { signal }) => {
        const working = work(signal);
        begun.open();
        await working;
      });
      const { id } = await client.record(kind, 1);
      await begun.opened;
      await stop();
      assert.equal((await read(id)).state, state);
    });
  }
});

it("tells a job that its attempt is the last", async (t) => {
  const kind = newKind();
  const seen: unknown[] = [];
  startWorker(t, { url }, kind, (job) => (seen.push(job.isLastAttempt), fail()), { attempts: 3, retryDelayMs: 0 });
  await reaches((await client.record(kind, 1)).id, "quarantined");
  assert.deepEqual(seen, [false, false, true]);
});
