import * as http from "node:http";
import * as http2 from "node:http2";
import * as https from "node:https";
import type { Transport } from "@connectrpc/connect";
import { type ConnectTransportOptions, createConnectTransport } from "@connectrpc/connect-node";

/** Balancers usually close an idle connection after a minute, and a request can cross that. */
const idleMs = 50_000;

/** A pool of connections to one URL. An idle one does not keep the process alive. */
export interface Sockets {
  readonly transport: Transport;
  /** Lets later calls use new connections, because the old ones may have died without a reset. */
  distrust(): void;
  /** Closes all connections, which fails their calls. A later call connects again. */
  close(): void;
}

type Settings = Pick<ConnectTransportOptions, "baseUrl" | "interceptors" | "acceptCompression">;

export function http1Sockets(settings: Settings): Sockets {
  const { Agent } = settings.baseUrl.startsWith("https:") ? https : http;
  const agent = new Agent({ keepAlive: true, timeout: idleMs });
  return {
    transport: createConnectTransport({ ...settings, httpVersion: "1.1", nodeOptions: { agent } }),
    distrust: () => Object.values(agent.freeSockets).flat().forEach((socket) => socket?.destroy()),
    close: () => agent.destroy(),
  };
}

/** Connect's own manager of sessions can't leave a suspect session without failing the other calls on it, so this replaces it. */
export function http2Sockets(settings: Settings): Sockets {
  const authority = new URL(settings.baseUrl).origin;
  const openStreams = new Map<http2.ClientHttp2Session, number>();
  let current: http2.ClientHttp2Session | undefined;

  function connect(): http2.ClientHttp2Session {
    const session = http2.connect(authority);
    session.on("error", () => undefined); // its streams get the error too
    session.on("close", () => openStreams.delete(session));
    session.setTimeout(idleMs, () => session.close());
    return session;
  }

  function countStreams(session: http2.ClientHttp2Session, change: number): void {
    const count = (openStreams.get(session) ?? 0) + change;
    if (!session.destroyed) openStreams.set(session, count);
    if (count > 0) session.ref();
    else session.unref();
  }

  function request(method: string, path: string, headers: http2.OutgoingHttpHeaders): Promise<http2.ClientHttp2Stream> {
    if (!current || current.closed || current.destroyed) current = connect(); // Node closes a session after a GOAWAY
    const session = current;
    const stream = session.request({ ...headers, ":method": method, ":path": path });
    // Node closes the streams of a destroyed session without an error, and Connect would wait until the call's timeout.
    const fail = () => stream.emit("error", new Error("the connection was closed without a response"));
    countStreams(session, 1);
    stream.on("error", () => undefined); // Connect listens a moment later
    stream.on("close", () => countStreams(session, -1));
    stream.on("close", fail);
    stream.on("response", () => stream.off("close", fail));
    return Promise.resolve(stream);
  }

  const sessionManager = { authority, request, notifyResponseByteRead: () => undefined };
  return {
    transport: createConnectTransport({ ...settings, httpVersion: "2", sessionManager }),
    distrust: () => current?.close(), // its open streams go on
    close: () => openStreams.forEach((_, session) => session.destroy()),
  };
}
