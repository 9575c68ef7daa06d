import { isMessage } from "@bufbuild/protobuf";
import { type Client, Code, ConnectError, createClient, type Interceptor } from "@connectrpc/connect";
import { flag, type Rule, text } from "./check.js";
import { CountersignError, isTransient, malformed, UnknownOutcomeError } from "./errors.js";
import { RecordOccurrencesResponseSchema, Store } from "./gen/countersign/v1/store_pb.js";
import { http1Sockets, http2Sockets, type Sockets } from "./sockets.js";
import { backoffMs, sleep } from "./time.js";

export interface ConnectionOptions {
  /** The server's address, such as `http://127.0.0.1:7411`. You can pass an environment variable: `undefined` is refused. */
  url: string | undefined;
  /** The bearer token. `undefined` is refused, so leave the option out if the server needs no token. */
  token?: string | undefined;
  /** The tenant whose queue is meant. The default is `default`. */
  tenant?: string | undefined;
  /** The default is `default`. */
  eventStore?: string | undefined;
  /**
   * Speaks HTTP/2 instead of HTTP/1.1. A worker with hundreds of slow jobs then needs no connection for each renewal.
   * But if a handler blocks the event loop, the server's pings get no answer, and its job runs again after 25 seconds,
   * whatever the lease.
   */
  http2?: boolean | undefined;
}

/** The constructor checks these values, with errors that don't show them. */
const secret: Rule = ["", () => true];

export const connectionRules = { url: secret, token: secret, tenant: text, eventStore: text, http2: flag };

export type StoreClient = Client<typeof Store>;
export type Method = Exclude<keyof StoreClient, "attend" | "observeOccurrences">;
export type Request<M extends keyof StoreClient> = Parameters<StoreClient[M]>[0];
export type Reply<M extends Method> = Awaited<ReturnType<StoreClient[M]>>;

export interface CallSettings {
  signal?: AbortSignal | undefined;
  timeoutMs?: number;
  headers?: [string, string][];
}

/** The way to the servers behind one URL. */
export class Connection {
  readonly sockets: Sockets;
  readonly store: StoreClient;

  constructor(options: ConnectionOptions) {
    const interceptors = "token" in options ? [authorize(options.token)] : [];
    const settings = { baseUrl: parseUrl(options.url), interceptors, acceptCompression: [] }; // compression can hold a stream back
    this.sockets = options.http2 ? http2Sockets(settings) : http1Sockets(settings);
    this.store = createClient(Store, this.sockets.transport);
  }

  /** Sends a request once. Each error is a {@link CountersignError}. */
  async call<M extends Method>(method: M, request: Request<M>, { signal, timeoutMs = 5_000, headers = [] }: CallSettings): Promise<Reply<M>> {
    const send = this.store[method] as (request: unknown, settings: CallSettings) => Promise<Reply<M>>;
    try {
      const reply = await send(request, { signal, headers, timeoutMs: Math.ceil(timeoutMs) });
      if (isEmpty(reply)) throw new UnknownOutcomeError("the response is empty, so it is not from a countersign server");
      return reply;
    } catch (error) {
      if (error instanceof ConnectError && error.code === Code.DeadlineExceeded) this.sockets.distrust();
      throw CountersignError.from(error);
    }
  }
}

/** A server always sets these fields in the replies that have them. A proxy's empty 200 would otherwise look like a success. */
function isEmpty(reply: object): boolean {
  if (isMessage(reply, RecordOccurrencesResponseSchema)) return reply.results.length === 0;
  return ["id", "state", "flowId", "caller"].some((field) => Reflect.get(reply, field) === "");
}

/** Calls `send` until the server has answered, or the signal is aborted. */
export async function repeat<Result>(send: () => Promise<Result>, signal: AbortSignal): Promise<Result> {
  for (let failures = 0; ; failures++) {
    try {
      return await send();
    } catch (error) {
      if (isTransient(error)) await sleep(backoffMs(failures), signal);
      if (!isTransient(error) || signal.aborted) throw error;
    }
  }
}

function parseUrl(given: unknown): string {
  if (!given) throw malformed("url is not set: pass the server's address, such as http://127.0.0.1:7411");
  const url = typeof given === "string" && URL.canParse(given) ? new URL(given) : undefined;
  if (!url || !["http:", "https:"].includes(url.protocol)) throw malformed("url must be a URL that begins with http:// or https://");
  if (url.username || url.password || url.search || url.hash) throw malformed("url must have no user, password, query or fragment");
  return url.origin + url.pathname.replace(/\/+$/, "");
}

function authorize(given: unknown): Interceptor {
  const token = typeof given === "string" ? given.trim() : ""; // one from a file ends with a line break
  if (token === "") throw malformed("token is not set: pass the server's token as a string, or leave the option out if it needs none");
  if (!/^[ -~]+$/.test(token)) throw malformed("token must have only printable ASCII characters");
  return (next) => (request) => {
    request.header.set("authorization", `Bearer ${token}`);
    return next(request);
  };
}
