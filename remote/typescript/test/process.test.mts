import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { fewAtOnce, newKind, startProgram, startServer } from "./server.mjs";

const { url, client, read, reaches } = await startServer();

/** Starts a process whose worker has a handler with this body. */
function startWorkerProcess(kind: string, options: object, body: string, before = "") {
  const source = `
    import { setTimeout as sleep } from "node:timers/promises";
    import { Client, Worker } from "countersign-client";
    const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
    const server = { url: process.env.COUNTERSIGN_URL, token: process.env.COUNTERSIGN_TOKEN };
    ${before}
    // A busy machine can make the worker wait for its server.
    const warn = (fields, message) => message.includes("can't claim") || console.warn(message, fields);
    const worker = new Worker({ ...server, logger: { warn, error: warn }, ...${JSON.stringify(options)} });
    await worker.job("${kind}", async (job, { signal }) => { ${body} }).run();
    setTimeout(() => process.exit(3), 20_000).unref();`;
  return startProgram(source, url);
}

describe("a worker's process", fewAtOnce, () => {
  for (const http2 of [false, true]) {
    it(`exits by itself after SIGTERM, without a warning, with http2: ${String(http2)}`, async () => {
      const kind = newKind();
      const jobs = await client.recordAll(kind, Array(20).fill(1));
      const body = 'console.log("begun"); await Promise.all(Array.from({ length: 20 }, () => sleep(1e6, 0, { signal })));';
      const program = startWorkerProcess(kind, { http2, stopTimeoutMs: 10 }, body);
      await program.prints("begun\n".repeat(20));
      program.child.kill("SIGTERM");
      assert.deepEqual(await program.ended, { code: 0, output: "begun\n".repeat(20) });
      for (const { id } of jobs) assert.equal((await read(id)).attempt, 0);
    });
  }

  it("dies at a second signal", async () => {
    const kind = newKind();
    await client.record(kind, 1);
    const body = 'console.log("begun"); while (process.listenerCount("SIGTERM") > 0) await sleep(10); console.log("signalled"); await sleep(1e6);';
    const program = startWorkerProcess(kind, { stopTimeoutMs: 1e6 }, body);
    await program.prints("begun");
    program.child.kill("SIGINT");
    await program.prints("signalled");
    program.child.kill("SIGTERM");
    await program.ended;
    assert.equal(program.child.signalCode, "SIGTERM");
  });

  it("keeps its jobs while the event loop is blocked for less than the lease", async () => {
    const kind = newKind();
    const jobs = [await client.record(kind, 5_000), await client.record(kind, 0)];
    const program = startWorkerProcess(kind, {}, 'block(job.payload); console.log("ran"); await sleep(100, 0, { signal });');
    for (const { id } of jobs) assert.equal((await reaches(id, "completed")).epoch, 1n);
    program.child.kill("SIGTERM");
    assert.deepEqual(await program.ended, { code: 0, output: "ran\nran\n" });
  });

  it("begins no job that another worker has taken while the event loop was blocked", async () => {
    const kind = newKind();
    await client.record(kind, "blocks", { priority: 1 });
    await client.record(kind, "waits", { id: "waits" });
    const before = 'import { readSync } from "node:fs";';
    const program = startWorkerProcess(kind, { leaseMs: 6_000 }, "console.log(`ran ${job.payload}`); readSync(0, Buffer.alloc(1));", before);
    await program.prints("ran blocks");
    for (let taken = 0; taken < 2; ) {
      const { jobs } = await client.store.claimOccurrences({ worker: `other-${taken}`, triggers: [kind], max: 2, wait: { seconds: 30n } });
      taken += jobs.length;
    }
    program.child.stdin.end("go on");
    await program.prints("the outcome of an attempt does not count");
    await program.prints("'waits'"); // is logged with that job
    program.child.kill("SIGTERM");
    const { output } = await program.ended;
    assert.doesNotMatch(output, /ran waits/);
  });

  it("continues a trace with OpenTelemetry", async () => {
    const kind = newKind();
    const before = `
      import { trace } from "@opentelemetry/api";
      import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
      new NodeTracerProvider().register();
      const client = new Client(server);
      const outer = await trace.getTracer("test").startActiveSpan("outer", async (span) => (await client.record("${kind}", 1), span.spanContext()));`;
    const body = `
      const [span, child] = await trace.getTracer("test").startActiveSpan("inner", async (span) => [span, await client.record("${newKind()}", 1)]);
      const stored = await client.store.getOccurrence({ id: child.id });
      console.log(span.parentSpanContext.spanId === outer.spanId, stored.trace.includes(outer.traceId + "-" + span.spanContext().spanId));
      await worker.stop();`;
    assert.deepEqual(await startWorkerProcess(kind, {}, body, before).ended, { code: 0, output: "true true\n" });
  });
});
