import assert from "node:assert/strict";
import { PassThrough } from "node:stream";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fromBinary } from "@bufbuild/protobuf";
import { timestampMs } from "@bufbuild/protobuf/wkt";
import { Discard, type Job, Never, NewJob, NotYet, Snooze, Throttled, Worker } from "countersign-client";
import { ReleaseOccurrenceRequestSchema } from "countersign-client/proto";
import { pino } from "pino";
import winston from "winston";
import { startHttpProxy, startRewritingProxy } from "./proxies.mjs";
import { eventually, fewAtOnce, gate, newKind, startServer, tenantToken, token, workToken } from "./server.mjs";
import { aborted, startWorker } from "./workers.mjs";

const { url, client, read, reaches } = await startServer();

/** Waits until a job has been claimed and waits again. */
const returns = (id: string) =>
  eventually(async () => {
    const job = await read(id);
    return job.epoch > 0n && job.state === "waiting" && job;
  });

describe("a worker", fewAtOnce, () => {
  for (const http2 of [false, true]) {
    it(`works a job, with http2: ${String(http2)}`, async (t) => {
      const kind = newKind();
      const got = gate<Job>();
      const { stop } = startWorker(t, { url, http2, allTenants: true, timeoutMs: 2 ** 32 }, kind, got.open);
      const { id } = await client.record(kind, { a: [1] }, { id: "x", tenant: "eu", orderKey: "o", limitKey: "l" });
      const { globalId, ...job } = await got.opened;
      const expected = { id, kind, payload: { a: [1] }, idempotencyId: "x", attempt: 1, isLastAttempt: false, orderKey: "o", limitKey: "l" };
      assert.deepEqual(job, { ...expected, tenant: "eu", meta: {} });
      assert.notEqual(globalId, "");
      await stop();
      assert.equal((await read(id, "eu")).state, "completed");
    });
  }

  it("claims only what it can begin, and completes in batches", async (t) => {
    const kind = newKind();
    const jobs = await client.recordAll(kind, Array(20).fill(1));
    const proxy = await startHttpProxy(t, url, () => undefined);
    const end = gate();
    let begun = 0;
    startWorker(t, { url: proxy.url, concurrency: 12 }, kind, () => (begun++, end.opened));
    await eventually(() => begun === 12);
    const states = await Promise.all(jobs.map(async ({ id }) => (await read(id)).state));
    assert.equal(states.filter((state) => state === "claimed").length, 12);
    end.open();
    for (const { id } of jobs) await reaches(id, "completed");
    assert(proxy.count("CompleteOccurrences") <= 9);
  });

  it("gives a kind no limit by default", async (t) => {
    const kind = newKind();
    await client.recordAll(kind, Array(40).fill(1));
    const end = gate();
    let begun = 0;
    startWorker(t, { url, concurrency: 40 }, kind, () => (begun++, end.opened));
    await eventually(() => begun === 40);
    end.open();
  });

  it("keeps a slot from a kind that hangs", async (t) => {
    const [kind, other] = [newKind(), newKind()];
    await client.recordAll(kind, Array(33).fill(1));
    const end = gate();
    let [hanging, others] = [0, 0];
    const worker = new Worker({ url, token, stopTimeoutMs: 0 }).job(kind, () => (hanging++, end.opened)).job(other, () => {
      others++;
    });
    t.after(() => (end.open(), worker.stop()));
    void worker.run();
    await eventually(() => hanging >= 31);
    for (const count of [1, 2]) {
      await client.record(other, 1);
      await eventually(() => others === count);
    }
    assert.equal(hanging, 31);
  });

  it("stores whatever a handler throws", async (t) => {
    const unprintable = Object.defineProperty(new Error(), "message", { get: () => assert.fail() });
    const cases: [unknown, string][] = [
      [Object.assign(new TypeError("outer", { cause: new Error("inner") }), { token: "secret" }), "TypeError: outer: Error: inner"],
      ["text", "text"],
      [undefined, "undefined"],
      [Object.create(null), "[Object: null prototype] {}"],
      [unprintable, "an error that can't be printed"],
    ];
    const kind = newKind();
    const handler = ({ payload }: Job<number>) => {
      throw cases[payload]?.[0];
    };
    startWorker(t, { url }, kind, handler, { attempts: 1 });
    for (const [i, [, text]] of cases.entries()) {
      const { id } = await client.record(kind, i);
      assert.equal((await reaches(id, "quarantined")).lastError, text);
    }
  });

  it("does not complete a job whose handler has evidently not done it", async (t) => {
    const cases: [unknown, RegExp][] = [
      [new Never("gone"), /gone/],
      [(function* () { yield 1; })(), /generator/],
      [(async function* () { yield await Promise.resolve(1); })(), /generator/],
    ];
    const kind = newKind();
    startWorker(t, { url }, kind, ({ payload }: Job<number>) => cases[payload]?.[0] ?? new NotYet(60_000), { attempts: 1 });
    const hasEnded = async (id: string) => !["waiting", "claimed"].includes((await read(id)).state);
    for (const [i, [, text]] of cases.entries()) {
      const { id } = await client.record(kind, i);
      await eventually(() => hasEnded(id));
      assert.match((await read(id)).lastError, text);
    }
    await returns((await client.record(kind, -1)).id);
  });

  it("quarantines a job after Never, and logs that with pino", async (t) => {
    const kind = newKind();
    const lines: string[] = [];
    const logger = pino({}, { write: (line) => lines.push(line) });
    const { stop } = startWorker(t, { url, logger, attend: false }, kind, () => Promise.reject(new Never("gone")));
    const { id } = await client.record(kind, 1);
    assert.equal((await reaches(id, "quarantined")).attempt, 1);
    await stop();
    assert.match(lines[0] ?? "", new RegExp(`"job":"${id}".*"err":{"type":"Never".*"msg":"an attempt has failed"`));
    assert.match(lines[1] ?? "", /"error":"Never: gone","stack":".*worker\.test.*a job is quarantined/);
  });

  it("logs the message, the error and its stack with winston", async (t) => {
    const kind = newKind();
    const lines: Record<string, string>[] = [];
    const stream = new PassThrough().on("data", (line) => lines.push(JSON.parse(String(line)) as Record<string, string>));
    const logger = winston.createLogger();
    logger.pipe(new winston.transports.Stream({ stream }));
    startWorker(t, { url, logger: logger.child({}) }, kind, () => Promise.reject(new Error("full")), { attempts: 1 });
    const { id } = await client.record(kind, 1);
    const { level, job, error, stack = "" } = await eventually(() => lines.find(({ message }) => message === "a job is quarantined"));
    assert.deepEqual({ level, job, error }, { level: "error", job: id, error: "Error: full" });
    assert.match(stack, /worker\.test/);
  });

  it("waits for the retry delay of the kind", async (t) => {
    const hourMs = 3_600_000;
    const cases: [number | ((attempt: number) => number), number][] = [[hourMs, 1], [(attempt) => (attempt - 1) * hourMs, 2]];
    for (const [retryDelayMs, attempts] of cases) {
      const kind = newKind();
      startWorker(t, { url }, kind, () => Promise.reject(new Error("down")), { retryDelayMs });
      const { id } = await client.record(kind, 1);
      await eventually(async () => {
        const { attempt, state, dueAt } = await read(id);
        return attempt === attempts && state === "waiting" && dueAt && timestampMs(dueAt) > Date.now() + hourMs / 2;
      });
    }
  });

  it("keeps the default delay if the function gives none", async (t) => {
    const kind = newKind();
    const { logged } = startWorker(t, { url }, kind, (job) => assert(job.attempt > 1), { retryDelayMs: () => NaN });
    await reaches((await client.record(kind, 1)).id, "completed");
    assert(logged.includes("retryDelayMs has failed, so the default holds"));
  });

  it("stores a schedule, keeps it without the option, and removes it for false", async (t) => {
    const kind = newKind();
    const proxy = await startHttpProxy(t, url, () => undefined);
    for (const schedule of ["CRON_TZ=Europe/Berlin * * * * * *", undefined]) {
      const since = Date.now();
      const ticked = gate<Job>();
      const handler = (job: Job) => Date.parse(job.idempotencyId.split("/")[2] ?? "") > since && (ticked.open(job), true);
      const { stop } = startWorker(t, { url: proxy.url, allTenants: true }, kind, handler, { schedule });
      const { payload, tenant } = await ticked.opened;
      assert.deepEqual({ payload, tenant }, { payload: null, tenant: "default" });
      await stop();
    }
    startWorker(t, { url: proxy.url }, kind, () => undefined, { schedule: false });
    await reaches((await client.record(kind, 1)).id, "completed");
    assert.deepEqual([proxy.count("SetSchedule"), proxy.count("RemoveSchedule")], [1, 1]);
  });

  it("ends if its schedule is refused", async (t) => {
    const { ended } = startWorker(t, { url }, "report", () => undefined, { schedule: "nightly" });
    await assert.rejects(ended, { name: "RefusedError", type: "malformed", message: /the schedule of report/ });
    assert.throws(() => startWorker(t, { url }, "report", () => undefined, { schedule: "" }), /schedule must be a cron expression/);
    assert.throws(() => startWorker(t, { url, define: false }, "report", () => undefined, { schedule: false }), /define: false/);
  });

  it("gives up a handler that hangs past its timeout, and takes no notice of its late return", async (t) => {
    const kind = newKind();
    const end = gate();
    const { stop } = startWorker(t, { url, concurrency: 1 }, kind, ({ payload }) => payload === "hangs" && end.opened, { timeoutMs: 1, attempts: 1 });
    const { id } = await client.record(kind, "hangs");
    assert.match((await reaches(id, "quarantined")).lastError, /did not return/);
    await reaches((await client.record(kind, "next")).id, "completed");
    end.open();
    await stop();
    assert.equal((await read(id)).state, "quarantined");
  });

  it("counts no attempt after NotYet", async (t) => {
    const kind = newKind();
    const attempts: number[] = [];
    startWorker(t, { url }, kind, (job) => {
      if (attempts.push(job.attempt) < 3) throw new NotYet(1);
    });
    await reaches((await client.record(kind, 1)).id, "completed");
    assert.deepEqual(attempts, [1, 1, 1]);
  });

  it("discards and snoozes, without a warning", async (t) => {
    const kind = newKind();
    const uncounted: boolean[] = [];
    const proxy = await startRewritingProxy(t, url, (method, body) => {
      if (method === "ReleaseOccurrence") uncounted.push(fromBinary(ReleaseOccurrenceRequestSchema, body).uncounted);
      return body;
    });
    const handler = (job: Job) => (job.payload === "void" ? new Discard("the order is void") : new Snooze(3_600_000));
    const { logged, stop } = startWorker(t, { url: proxy }, kind, handler);
    const discarded = await reaches((await client.record(kind, "void")).id, "cancelled");
    const snoozed = await returns((await client.record(kind, "later")).id);
    await stop();
    assert.match(discarded.lastError, /the order is void/);
    assert.deepEqual([snoozed.attempt, snoozed.lastError], [0, ""]);
    assert.deepEqual(uncounted, [true]);
    const ofJobs = logged.filter((message) => !message.includes("can't claim")); // a busy machine can make the worker wait
    assert.deepEqual(ofJobs, []);
  });

  it("pauses only the key of a throttled job", async (t) => {
    const kind = newKind();
    const limit = { name: kind, concurrency: 1, perKey: true };
    const handler = (job: Job) => (job.limitKey === "busy" ? Promise.reject(new Throttled(limit.name, 3_600_000)) : undefined);
    startWorker(t, { url }, kind, handler, { limits: [limit] });
    await returns((await client.record(kind, 1, { limitKey: "busy" })).id);
    const paused = await client.record(kind, 2, { limitKey: "busy", priority: 1 });
    await reaches((await client.record(kind, 3, { limitKey: "free" })).id, "completed");
    assert.equal((await read(paused.id)).epoch, 0n);
  });

  it("logs a throttled limit once", async (t) => {
    const kind = newKind();
    const limit = { name: kind, concurrency: 1, perKey: true };
    const handler = () => Promise.reject(new Throttled(limit.name, 3_600_000));
    const { logged } = startWorker(t, { url }, kind, handler, { limits: [limit] });
    for (const limitKey of ["a", "b"]) await returns((await client.record(kind, 1, { limitKey })).id);
    assert.equal(logged.filter((message) => message === "a limit is throttled").length, 1);
  });

  it("fails an attempt at its timeout", async (t) => {
    const kind = newKind();
    startWorker(t, { url }, kind, async (_, { signal }) => Promise.reject(await aborted(signal)), { timeoutMs: 20, attempts: 1 });
    assert.match((await reaches((await client.record(kind, 1)).id, "quarantined")).lastError, /^TimeoutError/);
  });

  it("renews the lease of a handler that ignores its signal, and completes its job", async (t) => {
    const kind = newKind();
    const proxy = await startHttpProxy(t, url, () => undefined);
    const end = gate();
    startWorker(t, { url: proxy.url, leaseMs: 3_000, timeoutMs: 1 }, kind, () => end.opened);
    const { id } = await client.record(kind, 1);
    // Four renewals outlast the lease, and come well before the worker abandons the handler, ten seconds after its timeout.
    await eventually(() => proxy.count("RenewOccurrenceLease") >= 4);
    end.open();
    assert.equal((await reaches(id, "completed")).attempt, 1);
  });

  it("stops the handler of a cancelled job, and frees its order key", async (t) => {
    const kind = newKind();
    const [begun, reason] = [gate(), gate<Error>()];
    startWorker(t, { url }, kind, async ({ payload }, { signal }) => {
      begun.open();
      if (payload === "first") reason.open(await aborted(signal));
    });
    const first = await client.record(kind, "first", { orderKey: "o" });
    const second = await client.record(kind, "second", { orderKey: "o" });
    await begun.opened;
    await client.store.cancelOccurrence({ id: first.id, reason: "test" });
    assert.match((await reason.opened).message, /cancelled/);
    await reaches(second.id, "completed");
  });

  it("gives the cause and the trace to the jobs of a handler", async (t) => {
    const kind = newKind();
    const traceparent = `00-${"1".repeat(32)}-${"2".repeat(16)}-01`;
    const child = gate<string>();
    startWorker(t, { url }, kind, async () => {
      await sleep(1);
      child.open((await client.record(newKind(), 1)).id);
    });
    await client.store.registerTriggers({ triggers: [{ id: kind, schema: "true" }] });
    const { id } = await client.store.recordOccurrence({ trigger: kind, idempotencyId: "a", payload: "1" }, { headers: { traceparent } });
    const { cause, trace } = await read(await child.opened);
    assert.deepEqual({ cause, trace }, { cause: `job/${id}`, trace: (await read(id)).trace });
    assert.match(trace, /1{32}/);
  });

  it("gives the data subject and the tenant to the jobs of a handler", async (t) => {
    const [kind, next] = [newKind(), newKind()];
    const recorded = gate();
    startWorker(t, { url, tenant: "eu" }, kind, async () => {
      await client.record(next, 1, { id: "inherited" });
      await client.record(next, 1, { id: "shared", dataSubject: "" });
      await client.record(next, 1, { id: "unique", uniqueKey: "index" });
      await client.record(next, 1, { id: "named", uniqueKey: "digest/customer-7" });
      recorded.open();
    });
    await client.record(kind, 1, { tenant: "eu", dataSubject: "customer-7" });
    await recorded.opened;
    const inherited: Record<string, boolean[]> = {};
    for (let claims = 0; claims < 4; claims++) {
      const scope = { eventStore: "default", namespace: "default" };
      for (const job of (await client.store.claimOccurrences({ scope, worker: "w", triggers: [next] })).jobs) {
        await client.store.completeOccurrence({ lease: job.lease });
        inherited[job.idempotencyId] = [Boolean(job.dataSubject), Boolean(job.tenantHash)];
      }
    }
    assert.deepEqual(inherited, { inherited: [true, true], shared: [false, true], unique: [false, false], named: [true, false] });
  });

  it("gives the metadata to a handler, to its jobs and to its log lines", async (t) => {
    const [kind, next] = [newKind(), newKind()];
    const seen = gate<unknown>();
    const logged = gate<unknown>();
    const log = (fields: Record<string, unknown>) => { logged.open(fields.meta); };
    await client.store.registerTriggers({ triggers: [{ id: kind, schema: "true" }] });
    await client.store.recordOccurrence({ trigger: kind, idempotencyId: "a", payload: "1", dataSubject: "ann", meta: "request=r+%26%FF&user=42" });
    startWorker(t, { url, logger: { warn: log, error: log } }, kind, async (job) => {
      await client.record(next, 1, { id: "inherited" });
      await client.record(next, 1, { id: "changed", meta: { user: "", part: "ü", long: "ü".repeat(126) } });
      await client.record(next, 1, { id: "unique", uniqueKey: "digest" });
      await client.recordAll(next, [new NewJob(1, { id: "batch", meta: { a: "1" } })], { meta: { b: "2" } });
      seen.open(job.meta);
      throw new Never("refused");
    });

    const meta = { request: "r &\uFFFD", user: "42" };
    assert.deepEqual([await seen.opened, await logged.opened], [meta, meta]);
    const stored = async (idempotencyId: string) => (await client.store.getOccurrence({ trigger: next, idempotencyId })).meta;
    assert.deepEqual(await Promise.all(["inherited", "changed", "unique", "batch"].map(stored)), [
      "request=r+%26%FF&user=42", "part=%C3%BC&request=r+%26%FF", "", "a=1&b=2&request=r+%26%FF&user=42",
    ]);
    for (const bad of ["request=1", new Map(), { user: 42 }]) {
      await assert.rejects(client.record(next, 1, { meta: bad as never }), { type: "malformed" });
    }
  });

  it("ends if the server refuses it", async (t) => {
    const handler = () => undefined;
    await assert.rejects(startWorker(t, { url, token: "wrong" }, "k", handler).ended, { name: "RefusedError", type: "unauthenticated" });
    await assert.rejects(startWorker(t, { url, token: workToken }, "k", handler).ended, { type: "denied", message: /define: false/ });
    await assert.rejects(startWorker(t, { url, eventStore: "other" }, "k", handler).ended, { type: "denied" });
    const ofTenant = startWorker(t, { url, token: tenantToken, tenant: "eu" }, "k", handler, { limits: [{ name: "new", concurrency: 1 }] });
    await assert.rejects(ofTenant.ended, { type: "denied", message: /add it at the server$/ }); // define: false would not help
  });

  it("can do without the right define, and without a stream", async (t) => {
    const kind = newKind();
    const proxy = await startHttpProxy(t, url, () => undefined);
    startWorker(t, { url: proxy.url, token: workToken, define: false, attend: false }, kind, () => undefined);
    await reaches((await client.record(kind, 1)).id, "completed");
    assert.equal(proxy.count("Attend"), 0);
  });
});

describe("a worker that stops", fewAtOnce, () => {
  it("completes only the jobs whose handlers have not taken the signal", async (t) => {
    const kind = newKind();
    const payloads = ["ignores", "throws", "tolerates", "looks late"];
    const jobs = await Promise.all(payloads.map((payload) => client.record(kind, payload)));
    const stopped = gate();
    let begun = 0;
    let lateReason: unknown;
    const { stop } = startWorker(t, { url }, kind, async ({ payload }, context) => {
      begun++;
      if (payload === "ignores") await stopped.opened;
      else if (payload === "looks late") await stopped.opened.then(() => void (lateReason = context.signal.reason));
      else if (payload === "throws") await sleep(1e6, undefined, context).finally(stopped.open);
      else await Promise.allSettled([sleep(1e6, undefined, { signal: context.signal })]);
    });
    await eventually(() => begun === payloads.length);
    await stop();
    const outcomes = await Promise.all(jobs.map(({ id }) => read(id).then(({ state, attempt }) => `${state} ${attempt}`)));
    assert.deepEqual(outcomes, ["completed 1", "waiting 0", "waiting 0", "waiting 0"]);
    assert.match(String(lateReason), /the worker stops/);
  });

  it("gives back the job of a handler that has seen the stop and returned", async (t) => {
    const kind = newKind();
    const begun = gate();
    const { stop } = startWorker(t, { url, stopTimeoutMs: 0 }, kind, async (_, { signal }) => {
      begun.open();
      while (!signal.aborted) await sleep(5);
    });
    const { id } = await client.record(kind, 1);
    await begun.opened;
    await stop();
    const { state, attempt } = await read(id);
    assert.deepEqual({ state, attempt }, { state: "waiting", attempt: 0 });
  });

  it("gives its handlers time, also the one that has stopped it", async (t) => {
    const kind = newKind();
    const { worker, ended } = startWorker(t, { url, stopTimeoutMs: 2 ** 32 }, kind, async (_, { signal }) => {
      await worker.stop();
      await sleep(400, undefined, { signal });
    });
    const { id } = await client.record(kind, 1);
    await ended;
    assert.equal((await read(id)).state, "completed");
  });

  it("keeps the job of a handler that still runs", async (t) => {
    const kind = newKind();
    const [begun, end] = [gate(), gate()];
    const { stop } = startWorker(t, { url }, kind, () => (begun.open(), end.opened));
    const { id } = await client.record(kind, 1, { id: "stubborn" });
    await begun.opened;
    await assert.rejects(stop(), { type: "overrun", message: /stubborn.*stopTimeoutMs/ });
    assert.equal((await read(id)).state, "claimed");
    end.open();
    await reaches(id, "completed");
  });
});

describe("a worker with a backlog", () => {
  it("lets another kind pass", async (t) => {
    const [kind, other] = [newKind(), newKind()];
    await client.recordAll(kind, Array.from({ length: 400 }, () => 1));
    await client.record(other, 1);
    const passed = gate<number>();
    let letters = 0;
    const worker = new Worker({ url, token, stopTimeoutMs: 0 }).job(kind, () => (letters++, sleep(250))).job(other, () => {
      passed.open(letters);
    });
    t.after(() => worker.stop());
    void worker.run();
    assert.ok((await passed.opened) < 200);
  });
});
