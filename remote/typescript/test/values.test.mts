import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, NotYet, Throttled, Worker } from "countersign-client";
import { decodePayload, encodePayload } from "../dist/payload.js";
import { Alarm, now } from "../dist/time.js";

const url = "http://127.0.0.1:1"; // nothing here connects
const refusal = (message: RegExp) => ({ name: "RefusedError", type: "malformed", message });

describe("a payload", () => {
  it("is refused if JSON would change it", () => {
    const circle: unknown[] = [];
    circle.push(circle);
    const cases: [unknown, RegExp][] = [
      [undefined, /it is .*Undefined/],
      [[undefined], /Undefined at "0"/],
      [{ total: NaN }, /NaN at "total"/],
      [-Infinity, /Infinity/],
      [{ a: { b: new Map() } }, /Map at "b"/],
      [new Set([1]), /Set/],
      [{ f: () => 1 }, /Function/],
      [{ forgotten: Promise.resolve() }, /Promise/],
      [new Error("x"), /Error/],
      [Buffer.from("x"), /binary/],
      [new Date(NaN), /invalid Date/],
      ["\ud800", /lone surrogate/],
      [{ "\ud800": 1 }, /key with a lone surrogate/],
      [circle, /circular/],
    ];
    for (const [payload, message] of cases) assert.throws(() => encodePayload(payload), refusal(message));
  });

  it("can be anything else", () => {
    for (const payload of [null, false, 0, "", "😀\0", [], [null], { "": 1 }, 1e21, 0.1 + 0.2]) {
      assert.deepEqual(decodePayload(encodePayload(payload)), payload);
    }
    assert.equal(encodePayload({ absent: undefined, at: new Date(0) }), '{"at":"1970-01-01T00:00:00.000Z"}');
  });

  it("keeps the integers of other languages", () => {
    const json = '[9007199254740993, -18446744073709551615, 9007199254740991, "\\"9007199254740993", 0.9007199254740993, 1e30]';
    assert.deepEqual(decodePayload(json), [9007199254740993n, -18446744073709551615n, 9007199254740991, '"9007199254740993', 0.9007199254740993, 1e30]);
  });

  it("has a bigint for each integer beyond the safe range", () => {
    const unsafe = [2n ** 53n, -(2n ** 53n), 1_300_000_000_000_000_000n, 1_300_000_000_982_451_700n, 10n ** 20n, -(7n ** 300n)];
    assert.deepEqual(decodePayload(encodePayload(unsafe)), unsafe);
  });

  it("can be passed on with those integers", () => {
    for (const json of ["9007199254740993", '{"id":-9007199254740993,"ids":[18446744073709551615,"9007199254740993"]}']) {
      assert.equal(encodePayload(decodePayload(json)), json);
    }
  });
});

describe("a mistake is refused", () => {
  it("in the url or the token, without showing a secret", () => {
    for (const Class of [Client, Worker]) {
      assert.throws(() => new Class({ url: undefined }), refusal(/url is not set/));
      assert.throws(() => new Class({ url: "localhost:7411" }), refusal(/begins with http/));
      assert.throws(() => new Class({ url: "http://me:secret@host" }), refusal(/^url must have no user, password, query or fragment$/));
      assert.throws(() => new Class({ url, token: undefined }), refusal(/token is not set/));
      assert.throws(() => new Class({ url, token: "sec\nret" }), refusal(/^token must have only printable ASCII characters$/));
    }
  });

  it("in a new job", async () => {
    const client = new Client({ url });
    await assert.rejects(client.record("", 1), refusal(/the kind/));
    await assert.rejects(client.record("k", 1, { delay: 5 } as object), refusal(/no option delay: .*delayMs/));
    await assert.rejects(client.record("k", 1, { delayMs: NaN }), refusal(/delayMs must be/));
    await assert.rejects(client.record("k", 1, { delayMs: 1, runAt: new Date() }), refusal(/not both/));
    await assert.rejects(client.record("k", 1, { id: "\udc00" }), refusal(/id must be/));
    await assert.rejects(client.record("k", 1, { priority: 0.5 }), refusal(/priority must be an integer/));
  });

  it("in a worker", async () => {
    const handler = () => undefined;
    assert.throws(() => new Worker({ url, concurrency: 0 }), refusal(/concurrency/));
    assert.throws(() => new Worker({ url, leaseMs: 60 }), refusal(/leaseMs/));
    assert.throws(() => new Worker({ url, tenant: "eu", allTenants: true }), refusal(/not both/));
    assert.throws(() => new Worker({ url }).job("k", handler).job("k", handler), refusal(/two handlers/));
    assert.throws(() => new Worker({ url }).job("k", handler, { rateLimit: { count: 1 } as never }), refusal(/periodMs/));
    assert.throws(() => new Worker({ url, define: false }).job("k", handler, { attempts: 3 }), refusal(/define: false/));
    await assert.rejects(new Worker({ url }).run(), refusal(/no handler/));
  });

  it("in a delay, unless it was computed", () => {
    assert.throws(() => new NotYet(NaN), refusal(/delayMs/));
    assert.throws(() => new NotYet(new Date() as unknown as number), refusal(/delayMs/));
    assert.doesNotThrow(() => new NotYet(-5));
    assert.equal(new Throttled("api", NaN).delayMs, 1_000);
  });
});

it("an alarm can be further away than a timer of Node", async () => {
  const rung: string[] = [];
  const far = new Alarm(() => rung.push("far"));
  far.set(now() + 2 ** 32);
  await new Promise<void>((resolve) => new Alarm(resolve).set(now() + 5));
  await sleep(1);
  far.set(Infinity);
  assert.deepEqual(rung, []);
});

it("require and import give the same classes", () => {
  const required = createRequire(import.meta.url)("countersign-client") as { NotYet: unknown };
  assert.equal(required.NotYet, NotYet);
});
