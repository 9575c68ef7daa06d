import { randomUUID } from "node:crypto";
import { timestampFromDate } from "@bufbuild/protobuf/wkt";
import { abortSignal, check, checkOptions, flag, milliseconds, name, text } from "./check.js";
import { type CallSettings, callTimeoutMs, Connection, type ConnectionOptions, connectionRules } from "./connection.js";
import type { Method, Reply, Request, StoreClient } from "./connection.js";
import { currentOrigin } from "./context.js";
import { CountersignError, FlowError, isStray, isTransient, RefusedError, UnknownOutcomeError } from "./errors.js";
import { checkNewJob, kindOfFlow, type NewJobOptions, newJobRules } from "./new-job.js";
import { decodePayload, encodePayload } from "./payload.js";
import { backoffMs, now, sleep, toDuration } from "./time.js";

export interface ClientOptions extends ConnectionOptions {
  /** For how long a call is repeated while the server is away or its reply is lost. The default is 30 seconds. */
  retryForMs?: number | undefined;
}

export interface CallOptions {
  /** Ends the call with the signal's reason. The call may have had its effect by then. */
  signal?: AbortSignal | undefined;
}

export interface RecordOptions extends NewJobOptions, CallOptions {}

export interface FlowOptions extends CallOptions, Pick<NewJobOptions, "tenant" | "eventStore"> {}

export interface SignalOptions extends FlowOptions {
  /** Your id. The flow gets a signal with the same name and id only once. The default is a random one. */
  id?: string | undefined;
  /** The flow need not take the signal. Otherwise an operator is told if it is left unread. */
  mayBeUnread?: boolean | undefined;
}

export interface Recorded {
  /** The job's id in the store, as in `Job.id`. */
  id: string;
  /** The `id` that you have given, or the random one. It names a flow in the other calls. */
  idempotencyId: string;
  /** The job existed before, perhaps from a try of this call whose reply was lost. Or a job with its `uniqueKey` waits. */
  alreadyRecorded: boolean;
}

const flowRules = { signal: abortSignal, tenant: text, eventStore: text };
const flowWaitMs = 20_000; // proxies usually end a silent request after 30 seconds or more

/** Records jobs and uses flows. Make one for your process. It needs no closing, because idle connections don't keep Node alive. */
export class Client {
  /** The generated client, with the token, for all other calls. It repeats nothing and sets no scope. */
  readonly store: StoreClient;
  readonly #connection: Connection;
  readonly #options: ClientOptions;

  constructor(options: ClientOptions) {
    checkOptions(options, { ...connectionRules, retryForMs: milliseconds(0) });
    this.#options = { ...options };
    this.#connection = new Connection(options);
    this.store = this.#connection.store;
  }

  /** Records a job, which is durable when the promise resolves. An unknown kind is registered. */
  async record(kind: string, payload: unknown, options: RecordOptions = {}): Promise<Recorded> {
    checkOptions(options, { ...newJobRules, ...flowRules });
    checkNewJob(kind, options);
    const { id, delayMs, runAt, priority = 0, orderKey = "", uniqueKey = "", limitKey = "" } = options;
    const { cause, ...trace } = currentOrigin();
    const headers = Object.entries(trace).filter(([, value]) => value);
    const idempotencyId = id || randomUUID();
    const scope = this.#scope(options);
    const request = {
      scope, trigger: kind, idempotencyId, idIsRandom: !id, payload: encodePayload(payload), cause,
      priority, orderKey, uniqueKey, limitKey,
      ...(delayMs ? { delay: toDuration(delayMs) } : {}),
      ...(runAt ? { notBefore: timestampFromDate(runAt) } : {}),
    };
    const send = () => this.#repeat("recordOccurrence", request, { signal: options.signal, headers });
    const reply = await send().catch(async (error: unknown) => {
      if (!(error instanceof RefusedError && error.type === "unknown_trigger")) throw error;
      const registration = { eventStore: scope.eventStore, triggers: [{ id: kind, schema: "true" }], keepExisting: true };
      await this.#repeat("registerTriggers", registration, options);
      return send();
    });
    return { id: reply.id, idempotencyId, alreadyRecorded: reply.alreadyRecorded };
  }

  /** Starts a flow, which a Go worker runs. */
  async startFlow(flow: string, input: unknown, options?: RecordOptions): Promise<Recorded> {
    return this.record(kindOfFlow(flow), input, options);
  }

  /** Sends a signal to a flow, which keeps it until it waits for it. */
  async signalFlow(flow: string, flowId: string, signal: string, payload: unknown, options: SignalOptions = {}): Promise<{ alreadySent: boolean }> {
    checkOptions(options, { ...flowRules, id: text, mayBeUnread: flag });
    check("the signal's name", signal, name);
    const { id, mayBeUnread = false } = options;
    const request = { ...this.#flow(flow, flowId, options), signal, signalId: id || randomUUID(), payload: encodePayload(payload), mayBeUnread };
    const { alreadySent } = await this.#repeat("signalFlow", request, options);
    return { alreadySent };
  }

  /** Makes a flow undo its steps and end. It does not wait for that. */
  async cancelFlow(flow: string, flowId: string, options: FlowOptions & { reason?: string | undefined } = {}): Promise<void> {
    checkOptions(options, { ...flowRules, reason: text });
    const request = { ...this.#flow(flow, flowId, options), reason: options.reason ?? "" };
    await this.#repeat("cancelFlow", request, options);
  }

  /** Waits until a flow has ended, and returns its result. If it has failed or was cancelled, the error is a {@link FlowError}. */
  async waitForFlow<Result = unknown>(flow: string, flowId: string, options: FlowOptions = {}): Promise<Result> {
    checkOptions(options, flowRules);
    const request = { ...this.#flow(flow, flowId, options), wait: toDuration(flowWaitMs) };
    const settings = { signal: options.signal, timeoutMs: flowWaitMs + callTimeoutMs };
    for (;;) {
      const end = await this.#repeat("getFlowResult", request, settings);
      if (end.state === "completed") return decodePayload(end.result || "null") as Result;
      if (end.state !== "unfinished") throw new FlowError(end.error, end.state, end.errorNames);
      await sleep(50, options.signal); // a server that stops answers at once
    }
  }

  #scope({ tenant, eventStore }: FlowOptions): { namespace: string; eventStore: string } {
    return { namespace: tenant || this.#options.tenant || "default", eventStore: eventStore || this.#options.eventStore || "default" };
  }

  #flow(flow: string, flowId: string, options: FlowOptions) {
    check("the flow's name", flow, name);
    check("the flow's id", flowId, name);
    return { scope: this.#scope(options), flow, flowId };
  }

  /** Repeats a request that is safe to repeat, until its outcome is known or the time is over. */
  async #repeat<M extends Method>(method: M, request: Request<M>, settings: CallSettings): Promise<Reply<M>> {
    let giveUpAt: number | undefined;
    let doubt: UnknownOutcomeError | undefined; // a later "nothing was written" says nothing about an earlier try
    for (let failures = 1; ; failures++) {
      try {
        return await this.#connection.call(method, request, settings);
      } catch (error) {
        settings.signal?.throwIfAborted();
        if (doubt && error instanceof RefusedError && ["unauthenticated", "denied"].includes(error.type)) throw doubt;
        if (!isTransient(error)) throw error;
        if (!doubt && isStray(error)) await this.#checkUrl(settings.signal);
        if (error instanceof UnknownOutcomeError) doubt = error;
        giveUpAt ??= now() + (this.#options.retryForMs ?? 30_000);
        if (now() >= giveUpAt) throw doubt ?? error;
        await sleep(Math.min(backoffMs(failures), giveUpAt - now()), settings.signal);
      }
    }
  }

  /** A balancer can send a 404 too, even after a commit. So the URL is wrong only if it has never worked, and a second call goes astray. */
  async #checkUrl(signal: AbortSignal | undefined): Promise<void> {
    if (this.#connection.hasWorked) return;
    const cause = await this.#connection.call("readCapabilities", {}, { signal }).catch((error: unknown) => error);
    if (cause instanceof CountersignError && isStray(cause)) {
      throw new RefusedError(`check the port and the path of ${this.#connection.url}: ${cause.message}`, "wrong_url", { cause });
    }
  }
}
