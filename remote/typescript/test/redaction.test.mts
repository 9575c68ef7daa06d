// What a worker logs and stores of the errors of real HTTP clients.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { Agent, createServer } from "node:http";
import { type AddressInfo, connect, type LookupFunction } from "node:net";
import { after, describe, it, type TestContext } from "node:test";
import { inspect } from "node:util";
import { runInNewContext } from "node:vm";
import axios from "axios";
import { Discard, Never } from "countersign-client";
import got from "got";
import nodeFetch from "node-fetch";
import { pino } from "pino";
import { fewAtOnce, newKind, startServer } from "./server.mjs";
import { startWorker } from "./workers.mjs";

const { url, client, reaches } = await startServer();
const secret = randomUUID();
const link = "https://docs.example/errors/17?lang=en";

const provider = createServer((request, response) => {
  if (request.url?.startsWith("/hang-up")) request.socket.destroy();
  else if (request.url?.startsWith("/moved")) response.writeHead(302, { location: `/moved?signature=${secret}` }).end();
  else response.writeHead(request.url?.startsWith("/page") ? 200 : 403).end("<html>");
}).listen(0, "127.0.0.1");
await once(provider, "listening");
after(() => provider.close().closeAllConnections());
const host = `127.0.0.1:${(provider.address() as AddressInfo).port}`;
const origin = `http://${host}`;

const headers = { Authorization: `Bearer ${secret}` };
const clients = {
  axios: (address: string) => axios.get(address, { headers, proxy: false, responseType: "json", transitional: { silentJSONParsing: false } }),
  got: (address: string) => got(address, { headers, retry: { limit: 0 } }).json(),
  fetch: async (address: string) => (await fetch(address, { headers })).json(),
  "node-fetch": async (address: string) => (await nodeFetch(address, { headers })).json(),
};

/** Runs a handler that fails, and checks that the secret is kept nowhere. `logged` is the field `err`. */
async function fail(t: TestContext, handler: () => unknown, state = "quarantined") {
  const kind = newKind();
  const lines: string[] = [];
  const errors: unknown[] = [];
  const json = pino({}, { write: (line) => lines.push(line) });
  const log = (fields: Record<string, unknown>, message: string) => {
    json.warn(fields, message);
    lines.push(inspect(fields, { depth: null, showHidden: true }));
    errors.push(fields.err);
  };
  const { stop } = startWorker(t, { url, logger: { warn: log, error: log } }, kind, handler, { attempts: 1 });
  const { lastError } = await reaches((await client.record(kind, 1)).id, state);
  await stop();
  for (const text of [lastError, ...lines]) assert(!text.includes(secret), text);
  return { stored: lastError, logged: errors[0] };
}

describe("the error of a handler", fewAtOnce, () => {
  for (const [name, get] of Object.entries(clients)) {
    it(`keeps only the origin of a request of ${name}`, async (t) => {
      const urls = ["hooks/", "hang-up/", "moved/", "page/", "it's a/", "?key="].map((path) => `${origin}/${path}${secret}`);
      for (const address of [...urls, `${origin}/hang-up/(${secret})`, `/a b/${secret}`, `http://ann:${secret}@${host}`, `http://127.0.0.1:port/${secret}`]) {
        assert((await fail(t, () => get(address))).logged instanceof Error);
      }
      const copyText = (error: unknown) => Promise.reject(new Error(`${String(error)}, see ${link}`));
      for (const path of ["hooks", "hang-up"]) {
        assert((await fail(t, () => get(`${origin}/${path}/${secret}`).catch(copyText))).stored.includes(link));
      }
    });
  }

  it("loses a URL that the application repeats, and keeps other links", async (t) => {
    const address = `${origin}/hang-up/${secret}`;
    const own = `a request to ${origin}/help, or GET ${link}`;
    for (const get of [clients.axios, clients.got, clients["node-fetch"]]) {
      for (const [Outcome, state] of [[Never, "quarantined"], [Discard, "cancelled"]] as const) {
        const wrap = (cause: unknown) => Promise.reject(new Outcome(`calling ${address}: ${own}`, { cause }));
        const { stored } = await fail(t, () => get(address).catch(wrap), state);
        assert(stored.includes(`calling ${origin}: ${own}: `), stored);
      }
    }
  });

  it("loses the value of a header that a client refuses", async (t) => {
    const value = `Basic "${secret}"\n${secret}`;
    const ofFetch: unknown = await fetch(origin, { headers: { "X-Api-Key": value } }).catch((error: unknown) => error);
    const ofNodeFetch2 = new TypeError(`${value} is not a legal HTTP header value`);
    for (const error of [ofFetch, ofNodeFetch2]) {
      assert(error instanceof Error);
      assert.match((await fail(t, () => Promise.reject(error))).stored, /^TypeError: .*\[redacted\]"? is .* header value/);
      for (const copy of [error.message, JSON.stringify(String(error))]) {
        const { stored } = await fail(t, () => Promise.reject(new Error(`charging: ${copy}, see ${link}`, { cause: [error] })));
        assert(stored.startsWith("Error: charging: ") && stored.includes(link), stored);
      }
    }
    await fail(t, () => Promise.reject(new Error(String(ofFetch).slice(0, 80))));
    await fail(t, () => got(origin, { headers: { authorization: value }, retry: { limit: 0 } }));
    await fail(t, () => nodeFetch(origin, { headers: { authorization: value } }));
  });

  it("loses the request's options in the JSON of an error", async (t) => {
    const options = { headers: { "X-Note": '"}}\\', ...headers } };
    const address = `${origin}/hooks/${secret}`;
    for (const get of [() => axios.get(address, { ...options, proxy: false }), () => got(address, options)]) {
      const error: unknown = await get().catch((thrown: unknown) => thrown);
      for (const json of [JSON.stringify([error, error]), JSON.stringify(error, null, 1)]) {
        const { logged } = await fail(t, () => Promise.reject(new Error(json)));
        assert(logged instanceof Error);
        assert.match(JSON.stringify(JSON.parse(logged.message)), /"(config|options)":"\[redacted\]"/);
      }
    }
  });

  it("keeps the application's own words about headers", async (t) => {
    const own = `"Price" is an invalid header value, Authorization: Bearer is missing, {"options":{"agent":"Ann"}}`;
    assert.equal((await fail(t, () => Promise.reject(new Error(own)))).stored, `Error: ${own}`);
  });

  it("has the reasons why all addresses of a host have failed", async (t) => {
    const stopped = createServer().listen(0, "127.0.0.1");
    await once(stopped, "listening");
    const { port } = stopped.address() as AddressInfo;
    await once(stopped.close(), "close");
    const addresses = [{ address: "127.0.0.1", family: 4 }, { address: "::ffff:127.0.0.1", family: 6 }];
    const lookup: LookupFunction = (_name, _options, done) => done(null, addresses);
    const agent = new Agent({ lookup });
    const address = `http://down.test:${port}/${secret}`;
    for (const get of [
      () => once(connect({ host: "down.test", port, lookup }), "connect"),
      () => axios.get(address, { httpAgent: agent, proxy: false }),
      () => got(address, { agent: { http: agent }, retry: { limit: 0 } }),
      () => nodeFetch(address, { agent }),
    ]) {
      assert.match((await fail(t, get)).stored, /ECONNREFUSED/);
    }
  });

  it("has the members of an AggregateError, with their causes", async (t) => {
    const address = `${origin}/hooks/${secret}`;
    const wrap = (cause: unknown) => Promise.reject(new Error(`calling ${address}`, { cause }));
    const { stored } = await fail(t, () => Promise.any([fetch(address).then(wrap), Promise.reject(new RangeError("late"))]));
    assert.equal(stored, `AggregateError: All promises were rejected: [Error: calling ${origin}: { status: 403 }, RangeError: late]`);
    const ofOtherRealm = runInNewContext("const all = new AggregateError([]); all.errors.push(all); all") as Error;
    const nested = await fail(t, () => Promise.reject(ofOtherRealm));
    assert.equal(nested.stored, `${"AggregateError: [".repeat(4)}AggregateError]]]]`);
  });

  it("is logged with its message, stack, causes and code, and nothing else", async (t) => {
    const inner = Object.assign(new RangeError("inner"), { code: 7, headers });
    const error = Object.assign(new Error(link, { cause: new AggregateError([inner], "all") }), { code: "E_OWN", url: link, headers });
    const { logged } = await fail(t, () => Promise.reject(error));
    assert(logged instanceof Error && logged.cause instanceof Error);
    assert.deepEqual([logged.message, logged.stack, Object.entries(logged)], [link, error.stack, [["code", "E_OWN"]]]);
    assert.match(inspect(logged.cause), /AggregateError: all.*RangeError: inner.*code: 7/s);
  });

  it("shows no properties of a value that is no Error", async (t) => {
    const address = `${origin}/hooks/${secret}`;
    const { stored } = await fail(t, async () => {
      throw new Error(`calling ${address}`, { cause: await fetch(address) });
    });
    assert.equal(stored, `Error: calling ${origin}: { status: 403 }`);
    const plain: unknown = { message: "declined", code: 402, ...headers };
    const thrown = await fail(t, () => {
      throw plain;
    });
    assert.deepEqual(Object.values(thrown), Array(2).fill("{ message: 'declined', code: 402 }"));
  });

  it("keeps the reason in an API's answer or in a list of errors", async (t) => {
    const address = `${origin}/hooks/${secret}`;
    const wrap = async (cause: unknown) => (await fail(t, () => Promise.reject(new Error(`calling ${address}`, { cause })))).stored;
    const refused: unknown = await clients.axios(address).catch((error: unknown) => error);
    const answer = { status: 402, error: "declined", headers };
    assert(refused instanceof Error);
    const reasons = `[${String(refused)}: ${String(refused.cause)}, { status: 402, error: 'declined' }, [Array]]`;
    assert.equal(await wrap([refused, answer, Object.entries(headers)]), `Error: calling ${origin}: ${reasons}`);
  });
});
