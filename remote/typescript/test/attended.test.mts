import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { type ClaimOccurrencesRequest, ClaimOccurrencesRequestSchema, ListLeasesRequestSchema } from "countersign-client/proto";
import { startRewritingProxy } from "./proxies.mjs";
import { eventually, fewAtOnce, gate, newKind, startServer } from "./server.mjs";
import { startWorker } from "./workers.mjs";

const { url, client, read, reaches } = await startServer();

const anotherProcess = toBinary(ClaimOccurrencesRequestSchema, create(ClaimOccurrencesRequestSchema, { process: "another" }));

describe("an attended claim", fewAtOnce, () => {
  it("takes no job after its worker has stopped", async (t) => {
    const kind = newKind();
    const sent = gate<ClaimOccurrencesRequest>();
    const proxy = await startRewritingProxy(t, url, (method, body) => {
      if (method === "ClaimOccurrences") sent.open(fromBinary(ClaimOccurrencesRequestSchema, body));
      return body;
    });
    const { stop } = startWorker(t, { url: proxy }, kind, () => undefined);
    const claim = await sent.opened;
    await stop();
    const { id } = await client.record(kind, 1);
    assert((await client.store.claimOccurrences(claim)).unattended); // a copy, as if a proxy had kept the claim open
    assert.equal((await read(id)).epoch, 0n);
  });

  it("is repeated without its mark if the worker's row is lost", async (t) => {
    const kind = newKind();
    const marks: boolean[] = [];
    const stops: boolean[] = [];
    const proxy = await startRewritingProxy(t, url, (method, body) => {
      if (method === "ListLeases") stops.push(fromBinary(ListLeasesRequestSchema, body).stoppedProcess !== "");
      if (method !== "ClaimOccurrences") return body;
      marks.push(fromBinary(ClaimOccurrencesRequestSchema, body).process !== "");
      return marks.at(-1) ? Buffer.concat([body, anotherProcess]) : body;
    });
    const { id } = await client.record(kind, 1);
    const { stop } = startWorker(t, { url: proxy }, kind, () => undefined);
    await reaches(id, "completed");
    await eventually(() => marks.filter((isMarked) => !isMarked).length > 1);
    await stop();
    assert(marks[0]);
    assert(stops.at(-1));
  });
});
