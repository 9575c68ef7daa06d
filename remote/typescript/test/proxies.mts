import { once } from "node:events";
import * as http from "node:http";
import * as net from "node:net";
import { buffer } from "node:stream/consumers";
import type { TestContext } from "node:test";

async function listen(t: TestContext, server: net.Server): Promise<string> {
  const sockets = new Set<net.Socket>();
  server.on("connection", (socket) => sockets.add(socket));
  t.after(() => {
    server.close();
    for (const socket of sockets) socket.destroy();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${(server.address() as net.AddressInfo).port}`;
}

/** To pass a request on, to pass it on and cut the connection at its reply, to hold it for ever, or to answer it. */
export type Fault = undefined | "lose the reply" | "hold" | { status: number; type?: string; body?: string | Uint8Array };

/** A proxy for HTTP/1.1. `choose` gets the name of each call, and how many of them there have been with this one. */
export async function startHttpProxy(t: TestContext, target: string, choose: (method: string, count: number) => Fault) {
  const counts = new Map<string, number>();
  const server = http.createServer((request, response) => {
    const path = request.url ?? "";
    const method = path.slice(path.lastIndexOf("/") + 1);
    const count = (counts.get(method) ?? 0) + 1;
    counts.set(method, count);
    const fault = choose(method, count);
    if (fault === "hold") return;
    if (typeof fault === "object") {
      response.writeHead(fault.status, { "content-type": fault.type ?? "text/html" }).end(fault.body);
      return;
    }
    const upstream = http.request(target + path, { method: "POST", headers: request.headers }, (reply) => {
      if (fault) response.destroy();
      else reply.on("error", () => response.destroy()).pipe(response.writeHead(reply.statusCode ?? 502, reply.headers));
    });
    upstream.on("error", () => response.destroy());
    response.on("close", () => upstream.destroy());
    request.pipe(upstream);
  });
  return { url: await listen(t, server), count: (method: string) => counts.get(method) ?? 0 };
}

/** A proxy for HTTP/1.1 that can change the body of each request. */
export function startRewritingProxy(t: TestContext, target: string, rewrite: (method: string, body: Buffer) => Buffer): Promise<string> {
  const forward = async (request: http.IncomingMessage, response: http.ServerResponse) => {
    const path = request.url ?? "";
    const body = rewrite(path.slice(path.lastIndexOf("/") + 1), await buffer(request));
    const headers = { ...request.headers, "content-length": body.length };
    delete headers["transfer-encoding"];
    const upstream = http.request(target + path, { method: "POST", headers }, (reply) => {
      reply.on("error", () => response.destroy()).pipe(response.writeHead(reply.statusCode ?? 502, reply.headers));
    });
    response.on("close", () => upstream.destroy());
    upstream.on("error", () => response.destroy()).end(body);
  };
  return listen(t, http.createServer((request, response) => void forward(request, response).catch(() => response.destroy())));
}

/** A proxy for any protocol, whose connections can go silent. */
export async function startTcpProxy(t: TestContext, target: string) {
  const pairs: [net.Socket, net.Socket][] = [];
  let isDown = false;
  const server = net.createServer((near) => {
    near.on("error", () => undefined);
    if (isDown) return void near.destroy();
    const far = net.connect(Number(new URL(target).port), "127.0.0.1").on("error", () => undefined);
    t.after(() => far.destroy());
    near.pipe(far).pipe(near);
    pairs.push([near, far]);
  });
  return {
    url: await listen(t, server),
    /** The open connections pass nothing on any more. New ones work. */
    silence() {
      for (const socket of pairs.flat()) socket.unpipe();
    },
    setDown(down: boolean) {
      isDown = down;
      if (down) for (const socket of pairs.flat()) socket.destroy();
    },
  };
}
