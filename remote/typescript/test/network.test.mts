import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { CompleteOccurrencesRequestSchema, CompleteOccurrencesResponseSchema, ErrorSchema } from "countersign-client/proto";
import { type Fault, startHttpProxy, startRewritingProxy, startTcpProxy } from "./proxies.mjs";
import { eventually, fewAtOnce, gate, newKind, startServer } from "./server.mjs";
import { aborted, startWorker } from "./workers.mjs";

const { url, client, reaches } = await startServer();

function refusal(type: string): Fault {
  const value = Buffer.from(toBinary(ErrorSchema, create(ErrorSchema, { kind: "refused", type }))).toString("base64");
  return { status: 400, type: "application/json", body: JSON.stringify({ details: [{ type: ErrorSchema.typeName, value }] }) };
}

describe("a worker on a bad network", fewAtOnce, () => {
  const firstCallFaults: [string, Fault][] = [
    ["ReadCapabilities", { status: 404 }],
    ["Attend", { status: 403 }],
    ["ClaimOccurrences", "lose the reply"],
    ["ClaimOccurrences", { status: 401 }],
    ["CompleteOccurrences", "lose the reply"],
    ["CompleteOccurrences", { status: 200, type: "application/proto" }],
  ];
  for (const [i, [faulty, fault]] of firstCallFaults.entries()) {
    it(`runs a job once, in its first attempt, after fault ${i} in ${faulty}`, async (t) => {
      const kind = newKind();
      const { id } = await client.record(kind, 1);
      const proxy = await startHttpProxy(t, url, (method, count) => (method === faulty && count === 1 ? fault : undefined));
      const attempts: number[] = [];
      const { stop } = startWorker(t, { url: proxy.url, leaseMs: 600_000 }, kind, (job) => attempts.push(job.attempt));
      await reaches(id, "completed");
      await stop();
      assert.deepEqual(attempts, [1]);
      assert(proxy.count(faulty) > 1);
    });
  }

  it("repeats only the completions that have no final result", async (t) => {
    const kind = newKind();
    const results = [{ settled: { state: "completed" } }, { error: { kind: "retryable" } }, { error: { kind: "refused" } }];
    const body = toBinary(CompleteOccurrencesResponseSchema, create(CompleteOccurrencesResponseSchema, { results }));
    const reply = { status: 200, type: "application/proto", body };
    const proxy = await startHttpProxy(t, url, (method, count) => (method === "CompleteOccurrences" && count === 1 ? reply : undefined));
    const calls: string[][] = [];
    const spy = await startRewritingProxy(t, proxy.url, (method, request) => {
      if (method === "CompleteOccurrences") calls.push(fromBinary(CompleteOccurrencesRequestSchema, request).leases);
      return request;
    });
    await client.recordAll(kind, [1, 2, 3, 4]);
    const { logged, stop } = startWorker(t, { url: spy }, kind, () => undefined);
    await eventually(() => calls.length > 1);
    await stop();
    assert.deepEqual(calls[1], [calls[0]?.[1], calls[0]?.[3]]);
    assert.equal(logged.filter((message) => message === "the outcome of an attempt does not count").length, 1);
  });

  it("batches the completions that follow a slow call", async (t) => {
    const kind = newKind();
    let isHeld = true;
    const proxy = await startHttpProxy(t, url, (method) => (isHeld && method === "CompleteOccurrences" ? "hold" : undefined));
    const ends = Array.from({ length: 21 }, () => gate());
    await client.recordAll(kind, ends.map((_, i) => i));
    const ids: string[] = [];
    startWorker<number>(t, { url: proxy.url }, kind, ({ id, payload }) => (ids[payload] = id, ends[payload]?.opened));
    await eventually(() => Object.keys(ids).length === ends.length);
    const beganAt = performance.now();
    for (const end of ends.slice(1)) {
      end.open();
      await sleep(3);
    }
    await eventually(() => proxy.count("CompleteOccurrences") > 1);
    assert(proxy.count("CompleteOccurrences") <= 2 + (performance.now() - beganAt) / 40); // each waits 50 ms for the previous one
    isHeld = false;
    ends[0]?.open();
    for (const id of ids) await reaches(id, "completed");
  });

  it("does not claim a finished job again whose lease has run out", async (t) => {
    const kind = newKind();
    let runs = 0;
    let isBlocked = true;
    const isLost = (method: string) => runs > 0 && isBlocked && /Renew|Complete/.test(method);
    const proxy = await startHttpProxy(t, url, (method) => (isLost(method) ? { status: 502 } : undefined));
    const { id } = await client.record(kind, 1);
    const leaseMs = 6_000; // so long that a claim which is sent in its first half also ends within it on a busy machine
    startWorker(t, { url: proxy.url, leaseMs, concurrency: 1 }, kind, () => runs++);
    await eventually(() => runs > 0);
    await sleep(leaseMs + 1_000);
    isBlocked = false;
    await reaches(id, "completed");
    assert.equal(runs, 1);
  });

  for (const [fault, message] of [[refusal("lease_lost"), "the lease is lost"], [{ status: 502 }, "the lease could not be renewed in time"]] as const) {
    it(`stops a handler if ${message}`, async (t) => {
      const kind = newKind();
      let isArmed = false;
      const proxy = await startHttpProxy(t, url, (method) => (isArmed && method === "RenewOccurrenceLease" ? fault : undefined));
      const [begun, end] = [gate<AbortSignal>(), gate()];
      await client.record(kind, 1);
      const { logged } = startWorker(t, { url: proxy.url, leaseMs: 6_000 }, kind, (_, { signal }) => (isArmed = true, begun.open(signal), end.opened));
      await aborted(await begun.opened);
      await eventually(() => logged.includes(message));
      end.open();
    });
  }

  for (const http2 of [false, true]) {
    it(`replaces silent connections, with http2: ${String(http2)}`, async (t) => {
      const kind = newKind();
      const proxy = await startTcpProxy(t, url);
      const { logged } = startWorker(t, { url: proxy.url, http2 }, kind, () => undefined);
      await reaches((await client.record(kind, 1)).id, "completed");
      proxy.silence();
      assert.equal((await reaches((await client.record(kind, 2)).id, "completed")).attempt, 1);
      assert(!logged.includes("an attempt has failed"));
    });

    it(`stops its handlers when its stream stays broken, with http2: ${String(http2)}`, async (t) => {
      const kind = newKind();
      const proxy = await startTcpProxy(t, url);
      const reason = gate<Error>();
      let runs = 0;
      startWorker(t, { url: proxy.url, http2 }, kind, async (_, { signal }) => {
        if (++runs > 1) return;
        proxy.setDown(true);
        reason.open(await aborted(signal));
        signal.throwIfAborted();
      });
      const { id } = await client.record(kind, 1);
      assert.match((await reason.opened).message, /lost its server/);
      proxy.setDown(false);
      assert.equal((await reaches(id, "completed")).attempt, 1);
    });

    it(`relies on its leases after the server has stopped, with http2: ${String(http2)}`, async (t) => {
      const server = await startServer();
      const begun = gate<AbortSignal>();
      startWorker(t, { url: server.url, http2 }, "k", (_, { signal }) => (begun.open(signal), aborted(signal)));
      await server.client.record("k", 1);
      const signal = await begun.opened;
      await server.stop("SIGTERM");
      await sleep(4_500); // a term would have ended by now
      assert(!signal.aborted);
    });
  }
});
