import type { SecureContextOptions } from "node:tls";
import { type Client, Code, ConnectError, createClient, type Interceptor } from "@connectrpc/connect";
import { flag, object, type Rule, type Rules, text } from "./check.js";
import { CountersignError, isTransient, malformed, RetryableError, UnknownOutcomeError } from "./errors.js";
import { Store } from "./gen/countersign/v1/store_pb.js";
import { http1Sockets, http2Sockets, type Sockets } from "./sockets.js";
import { backoffMs, now, sleep } from "./time.js";

export type StoreClient = Client<typeof Store>;

export interface ConnectionOptions {
  /** The server's address, such as `http://127.0.0.1:7411`. You can pass an environment variable: `undefined` is refused. */
  url: string | undefined;
  /** The bearer token. `undefined` is refused, so leave the option out if the server needs no token. */
  token?: string | undefined;
  /** The tenant whose queue is meant. The default is `default`. */
  tenant?: string | undefined;
  /** The default is `default`. */
  eventStore?: string | undefined;
  /** Speaks HTTP/2 instead of HTTP/1.1. */
  http2?: boolean | undefined;
  /** Your own certificate authority, or a client certificate. */
  tls?: SecureContextOptions | undefined;
}

/** The constructor checks these values, with errors that don't show them. */
const secret: Rule = ["", () => true];

export const connectionRules: Rules<ConnectionOptions> = { url: secret, token: secret, tenant: text, eventStore: text, http2: flag, tls: object };

/** How long a call that does not wait can take, unless it has a limit of its own. */
export const callTimeoutMs = 10_000;

/** A field that a server always sets. Without it, a proxy's empty 200 would look like a success. */
const proofs: Partial<Record<Method, string>> = {
  readCapabilities: "caller",
  recordOccurrence: "id",
  renewOccurrenceLease: "state",
  failOccurrence: "state",
  releaseOccurrence: "state",
  signalFlow: "flowId",
  cancelFlow: "flowId",
  getFlowResult: "state",
};

export type Method = Exclude<keyof StoreClient, "attend" | "observeOccurrences">;
export type Request<M extends keyof StoreClient> = Parameters<StoreClient[M]>[0];
export type Reply<M extends Method> = Awaited<ReturnType<StoreClient[M]>>;

export interface CallSettings {
  timeoutMs?: number;
  headers?: [string, string][];
  signal?: AbortSignal | undefined;
}

/** The way to the servers behind one URL. */
export class Connection {
  readonly url: string;
  /** Has connections of its own, so that its streams and {@link call} can't hold each other up. */
  readonly store: StoreClient;
  /** Whether a countersign server has ever accepted a call. */
  hasWorked = false;
  /** For how long a token that has worked can be refused before that counts. One server can lag while tokens are replaced. */
  tokenPatienceMs = 0;

  readonly #storeSockets: Sockets;
  readonly #callSockets: Sockets;
  readonly #calls: StoreClient;
  #refusedSince: number | undefined;

  constructor(options: ConnectionOptions) {
    this.url = parseUrl(options.url);
    const interceptors = "token" in options ? [authorize(options.token)] : [];
    const settings = { baseUrl: this.url, interceptors, acceptCompression: [] }; // a proxy that compresses a stream holds it back
    const open = options.http2 ? http2Sockets : http1Sockets;
    this.#storeSockets = open(settings, options.tls);
    this.#callSockets = open(settings, options.tls);
    this.store = createClient(Store, this.#storeSockets.transport);
    this.#calls = createClient(Store, this.#callSockets.transport);
  }

  /** Sends a request once. Each error is a {@link CountersignError}. */
  async call<M extends Method>(method: M, request: Request<M>, settings: CallSettings): Promise<Reply<M>> {
    const send = this.#calls[method] as (request: unknown, settings: CallSettings) => Promise<Record<string, unknown>>;
    try {
      const timeoutMs = Math.ceil(settings.timeoutMs ?? callTimeoutMs);
      const reply = await send(request, { signal: settings.signal, headers: settings.headers ?? [], timeoutMs });
      const proof = proofs[method];
      if (proof && !reply[proof]) throw new UnknownOutcomeError("the response is empty, so it is not from a countersign server");
      this.hasWorked = true;
      this.#refusedSince = undefined;
      return reply as Reply<M>;
    } catch (error) {
      if (error instanceof ConnectError && error.code === Code.DeadlineExceeded) this.#callSockets.distrust();
      throw this.explain(error);
    }
  }

  explain(thrown: unknown): CountersignError {
    const error = CountersignError.from(thrown);
    if (error.type !== "unauthenticated" || !this.hasWorked) return error;
    this.#refusedSince ??= now();
    if (now() - this.#refusedSince >= this.tokenPatienceMs) return error;
    return new RetryableError("a server has stopped accepting the token", error.type, { cause: error });
  }

  /** Closes all connections, which fails their calls. A later call connects again. */
  close(): void {
    this.#storeSockets.close();
    this.#callSockets.close();
  }
}

/** Calls `send` until the server has answered, or the signal is aborted. */
export async function repeat<Result>(send: () => Promise<Result>, signal: AbortSignal): Promise<Result> {
  for (let failures = 0; ; failures++) {
    try {
      return await send();
    } catch (error) {
      if (isTransient(error)) await sleep(backoffMs(failures, 1_000), signal);
      if (!isTransient(error) || signal.aborted) throw error;
    }
  }
}

function parseUrl(given: unknown): string {
  if (given === undefined || given === "") throw malformed("url is not set: pass the server's address, such as http://127.0.0.1:7411");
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
