import * as http from "node:http";
import * as http2 from "node:http2";
import * as https from "node:https";
import type { Readable } from "node:stream";
import { urlToHttpOptions } from "node:url";
import type { Transport } from "@connectrpc/connect";
import { type ConnectTransportOptions, createConnectTransport } from "@connectrpc/connect-node";

/** Balancers usually close an idle connection after a minute, and a request can cross that. */
const idleMs = 50_000;

export interface HttpResponse {
  status: number;
  headers: http.IncomingHttpHeaders;
  body: Buffer;
}

/** Gets the whole response, or an error. It can be called again, and only the first call counts. */
type OnEnd = (result: HttpResponse | Error) => void;

/** A pool of connections to one URL. An idle one does not keep the process alive. */
export interface Sockets {
  readonly transport: Transport;
  /** Sends a request to a path below the URL, and returns a function that cancels it. It never calls `onEnd` synchronously. */
  post(path: string, headers: http.OutgoingHttpHeaders, body: Uint8Array, onEnd: OnEnd): () => void;
  /** Lets later calls use new connections, because the old ones may have died without a reset. */
  distrust(): void;
  /** Closes all connections, which fails their calls. A later call connects again. */
  close(): void;
}

type Settings = Pick<ConnectTransportOptions, "baseUrl" | "interceptors" | "acceptCompression">;

export function http1Sockets(settings: Settings): Sockets {
  const { Agent, request } = settings.baseUrl.startsWith("https:") ? https : http;
  const { protocol, hostname, port } = urlToHttpOptions(new URL(settings.baseUrl));
  const prefix = pathOf(settings.baseUrl);
  const agent = new Agent({ keepAlive: true, timeout: idleMs });
  return {
    transport: createConnectTransport({ ...settings, httpVersion: "1.1", nodeOptions: { agent } }),
    post(path, headers, body, onEnd) {
      const sent = request({ protocol, hostname, port, agent, method: "POST", path: prefix + path, headers });
      sent.on("response", (response) => readBody(response, response.statusCode ?? 0, response.headers, onEnd));
      sent.on("error", onEnd).end(body);
      return () => sent.destroy();
    },
    distrust: () => Object.values(agent.freeSockets).flat().forEach((socket) => socket?.destroy()),
    close: () => agent.destroy(),
  };
}

/** Connect's own manager of sessions can't leave a suspect session without failing the other calls on it, so this replaces it. */
export function http2Sockets(settings: Settings): Sockets {
  const authority = new URL(settings.baseUrl).origin;
  const prefix = pathOf(settings.baseUrl);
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

  function open(method: string, path: string, headers: http2.OutgoingHttpHeaders): http2.ClientHttp2Stream {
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
    return stream;
  }

  const request = (...args: Parameters<typeof open>) => Promise.resolve(open(...args));
  const sessionManager = { authority, request, notifyResponseByteRead: () => undefined };
  return {
    transport: createConnectTransport({ ...settings, httpVersion: "2", sessionManager }),
    post(path, headers, body, onEnd) {
      const stream = open("POST", prefix + path, headers);
      stream.on("response", (head) => readBody(stream, head[":status"] ?? 0, head, onEnd));
      stream.on("error", onEnd).end(body);
      return () => stream.close(http2.constants.NGHTTP2_CANCEL);
    },
    distrust: () => current?.close(), // its open streams go on
    close: () => openStreams.forEach((_, session) => session.destroy()),
  };
}

const pathOf = (baseUrl: string) => baseUrl.slice(new URL(baseUrl).origin.length);

/** Reads the body of a response. One that is cut off is an error, because a part of a message can be a valid message too. */
function readBody(source: Readable & { rstCode?: number }, status: number, headers: http.IncomingHttpHeaders, onEnd: OnEnd): void {
  const chunks: Buffer[] = [];
  const fail = () => onEnd(new Error("the connection was closed during the response"));
  source.on("data", (chunk: Buffer) => chunks.push(chunk)).on("error", onEnd).on("close", fail);
  source.on("end", () => {
    const body = Buffer.concat(chunks);
    source.off("close", fail);
    // In HTTP/2, Node also ends a stream that was cancelled, or whose session was closed.
    if (source.rstCode || body.length < Number(headers["content-length"] ?? 0)) fail();
    else onEnd({ status, headers, body });
  });
}
