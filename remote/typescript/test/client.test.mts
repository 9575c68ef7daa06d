import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { describe, it } from "node:test";
import { promisify } from "node:util";
import { create, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { timestampMs } from "@bufbuild/protobuf/wkt";
import { Client, CountersignError, insertJob, RefusedError } from "countersign-client";
import { FlowResultSchema } from "countersign-client/proto";
import { type Fault, startHttpProxy } from "./proxies.mjs";
import { fewAtOnce, newKind, patienceMs, startProgram, startServer, temporaryFolder, token } from "./server.mjs";

const { url, client, read } = await startServer();

describe("a client", fewAtOnce, () => {
  it("records a job with its options, once", async () => {
    const kind = newKind();
    const options = { id: "a", priority: -3, orderKey: "o", uniqueKey: "u", limitKey: "l", tenant: "eu", delayMs: 2 ** 32 - 0.1 };
    const first = await client.record(kind, ["x"], options);
    assert.deepEqual(await client.record(kind, ["x"], options), { id: first.id, idempotencyId: "a", alreadyRecorded: true });
    const job = await read(first.id, "eu");
    assert.deepEqual([job.payload, job.priority, job.orderKey, job.uniqueKey, job.limitKey], ['["x"]', -3, "o", "u", "l"]);
    assert(job.notBefore && job.recordedAt);
    assert.equal(timestampMs(job.notBefore) - timestampMs(job.recordedAt), 2 ** 32);
    await assert.rejects(client.record(kind, ["y"], options), { name: "RefusedError", type: "id_conflict" });
  });

  it("keeps the digits of a bigint, unless it overflows a float", async () => {
    const kind = newKind();
    const { id } = await client.record(kind, 7n ** 300n, { tenant: "eu" });
    assert.equal((await read(id, "eu")).payload, String(7n ** 300n));
    await assert.rejects(client.record(kind, 2n ** 1024n), { name: "RefusedError", message: /overflows/ });
  });

  it("records one job although a reply is lost, whatever a proxy answers", async (t) => {
    const kind = newKind();
    await client.record(kind, 0, { tenant: "other" });
    const faults: Fault[] = [
      "lose the reply",
      { status: 401 },
      { status: 200, type: "application/proto" },
      { status: 400, type: "application/json", body: '{"code": "invalid_argument"}' },
    ];
    const proxy = await startHttpProxy(t, url, (_, count) => faults[count - 1]);
    const recorded = await new Client({ url: proxy.url, token, retryForMs: patienceMs }).record(kind, 1);
    assert.equal(proxy.count("RecordOccurrence"), faults.length + 1);
    assert(recorded.alreadyRecorded);
    assert.match(recorded.idempotencyId, /^[A-Z2-7]{26}$/); // or retention would keep it for ever
  });

  it("gives up, and says whether the job may exist", async (t) => {
    const proxy = await startHttpProxy(t, url, () => ({ status: 503 }));
    await assert.rejects(new Client({ url: proxy.url, token, retryForMs: 50 }).record("k", 1), { name: "UnknownOutcomeError", message: /HTTP 503/ });
    const flaky = await startHttpProxy(t, url, (_, count) => (count === 1 ? "lose the reply" : undefined));
    await assert.rejects(new Client({ url: flaky.url, token: "revoked" }).record("k", 1), { name: "UnknownOutcomeError" });
    const gone = await startServer();
    await gone.stop();
    for (const http2 of [false, true]) {
      await assert.rejects(new Client({ url: gone.url, token, http2, retryForMs: 0 }).record("k", 1), { name: "RetryableError" });
    }
  });

  it("is refused with a wrong token or URL", async (t) => {
    await assert.rejects(new Client({ url, token: "wrong" }).record("k", 1), { name: "RefusedError", type: "unauthenticated" });
    const site = await startHttpProxy(t, url, () => ({ status: 404 }));
    await assert.rejects(new Client({ url: site.url, token }).record("k", 1), { type: "wrong_url", message: /HTTP 404/ });
  });

  it("starts, signals and cancels a flow", async () => {
    const { idempotencyId: id } = await client.startFlow("review", { order: 1 });
    assert.deepEqual(await client.signalFlow("review", id, "scored", 3, { id: "s" }), { alreadySent: false });
    assert.deepEqual(await client.signalFlow("review", id, "scored", 3, { id: "s" }), { alreadySent: true });
    await assert.rejects(client.waitForFlow("review", id, { signal: AbortSignal.timeout(50) }), { name: "TimeoutError" });
    assert.deepEqual(await client.readFlow("review", id), { state: "running", reason: "" });
    await client.cancelFlow("review", id, { reason: "withdrawn" });
    assert.deepEqual(await client.readFlow("review", id), { state: "cancelled", reason: "flow: the flow was cancelled: withdrawn" });
    await assert.rejects(client.waitForFlow("review", "other"), { name: "RefusedError", type: "unknown_flow" });
  });

  it("keeps the key of a running job with untilEnded", async () => {
    const kind = newKind();
    const options = { uniqueKey: "u", untilEnded: true };
    const first = await client.record(kind, 1, options);
    await client.store.claimOccurrences({ worker: kind, triggers: [kind] });
    const { id, alreadyRecorded } = await client.record(kind, 2, options);
    assert.deepEqual([id, alreadyRecorded, (await read(id)).state], [first.id, true, "claimed"]);
    await client.store.cancelOccurrence({ id });
    assert.equal((await client.record(kind, 3, options)).alreadyRecorded, false);
  });

  it("refuses untilEnded without a uniqueKey, and in an insert", async () => {
    await assert.rejects(client.startFlow("review", 1, { untilEnded: true }), { type: "malformed", message: /needs a uniqueKey/ });
    const db = { query: () => assert.fail("it has inserted the job") };
    // @ts-expect-error -- the compiler refuses it too
    await assert.rejects(insertJob(db, "k", 1, { uniqueKey: "u", untilEnded: true }), { type: "malformed", message: /no column for untilEnded/ });
  });

  it("names the other flow by the id of a duplicate start", async () => {
    const flow = newKind();
    const first = await client.startFlow(flow, 1, { uniqueKey: "u", untilEnded: true });
    const second = await client.startFlow(flow, 2, { uniqueKey: "u", untilEnded: true });
    await client.signalFlow(flow, second.id, "scored", 3, { id: "s" });
    assert.deepEqual(await client.signalFlow(flow, first.idempotencyId, "scored", 3, { id: "s" }), { alreadySent: true });
  });

  it("waits for the end of a flow", async (t) => {
    const results: MessageInitShape<typeof FlowResultSchema>[] = [
      { state: "unfinished" },
      { state: "completed", result: '{"paid": true}' },
      { state: "failed", error: "no money", errorNames: ["declined"] },
    ];
    const encode = (count: number) => toBinary(FlowResultSchema, create(FlowResultSchema, results[count - 1]));
    const proxy = await startHttpProxy(t, url, (_, count) => ({ status: 200, type: "application/proto", body: encode(count) }));
    const waiter = new Client({ url: proxy.url, token });
    assert.deepEqual(await waiter.waitForFlow("f", "1"), { paid: true });
    await assert.rejects(waiter.waitForFlow("f", "2"), { name: "FlowError", type: "failed", message: "no money", errorNames: ["declined"] });
  });

  it("speaks TLS, and checks the certificate", async () => {
    const [cert, key] = [join(temporaryFolder(), "cert.pem"), join(temporaryFolder(), "key.pem")];
    const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1";
    await promisify(execFile)("openssl", [...request.split(" "), "-out", cert, "-keyout", key]);
    const secure = await startServer("-tls-cert", cert, "-tls-key", key, "jobs.db");
    const source = `
      import { Client } from "countersign-client";
      for (const http2 of [false, true]) {
        const client = new Client({ url: process.env.COUNTERSIGN_URL, token: process.env.COUNTERSIGN_TOKEN, http2 });
        await client.record("k", 1);
      }`;
    assert.deepEqual(await startProgram(source, secure.url, { NODE_EXTRA_CA_CERTS: cert }).ended, { code: 0, output: "" });
    for (const http2 of [false, true]) {
      await assert.rejects(new Client({ url: secure.url, token, http2, retryForMs: 0 }).record("k", 1), /self-signed/);
    }
  });

  it("has the generated client, whose errors have kinds", async () => {
    const error = await read("0".repeat(64)).catch((thrown: unknown) => CountersignError.from(thrown));
    assert(error instanceof RefusedError);
    assert.equal(error.type, "unknown_occurrence");
  });

  it("leaves nothing that keeps the process alive", async () => {
    const source = `
      import { Client } from "countersign-client";
      for (const http2 of [false, true]) {
        const client = new Client({ url: process.env.COUNTERSIGN_URL, token: process.env.COUNTERSIGN_TOKEN, http2 });
        await Promise.all(Array.from({ length: 20 }, () => client.record("${newKind()}", 1)));
        await client.store.readCapabilities({});
      }
      setTimeout(() => process.exit(3), 20_000).unref();`;
    assert.deepEqual(await startProgram(source, url).ended, { code: 0, output: "" });
  });
});
