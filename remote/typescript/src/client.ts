import { randomBytes } from "node:crypto";
import { timestampFromDate } from "@bufbuild/protobuf/wkt";
import { abortSignal, check, checkOptions, flag, milliseconds, name, text } from "./check.js";
import { type CallSettings, Connection, type ConnectionOptions, connectionRules } from "./connection.js";
import type { Method, Reply, Request, StoreClient } from "./connection.js";
import { currentJob, currentOrigin } from "./context.js";
import { CountersignError, FlowError, isStray, isTransient, malformed, RefusedError, UnknownOutcomeError } from "./errors.js";
import { checkNewJob, dataSubjectOf, kindOfFlow, type NewJobOptions, newJobRules } from "./new-job.js";
import { decodePayload, encodePayload } from "./payload.js";
import { backoffMs, now, sleep, toDuration } from "./time.js";

export interface ClientOptions extends ConnectionOptions {
  /** For how long a call is repeated while the server is away or its reply is lost. The default is 20 seconds. */
  retryForMs?: number | undefined;
}

export interface CallOptions extends Pick<ConnectionOptions, "tenant" | "eventStore"> {
  /** Ends the call with the signal's reason. The call may have had its effect by then. */
  signal?: AbortSignal | undefined;
}

export interface RecordOptions extends NewJobOptions, CallOptions {
  /** Keeps the `uniqueKey` taken until the other job is completed, quarantined or cancelled. Set it in all calls for that key. */
  untilEnded?: boolean | undefined;
}

export interface SignalOptions extends CallOptions {
  /** Your id. The flow gets a signal with the same name and id only once. The default is a random one. */
  id?: string | undefined;
  /** The flow need not take the signal. Otherwise an operator is told if it is left unread. */
  mayBeUnread?: boolean | undefined;
}

export interface Recorded {
  /** The job's id in the store, as in `Job.id`. It also names a flow in the other calls. If another job has the `uniqueKey`, it is that job's. */
  id: string;
  /** The `id` that you have given, or the random one. It names no job if another one has the `uniqueKey`. */
  idempotencyId: string;
  /** The job existed before, perhaps from a try of this call whose reply was lost. Or another job has its `uniqueKey`. */
  alreadyRecorded: boolean;
}

const callRules = { signal: abortSignal, tenant: text, eventStore: text };
const flowWaitMs = 20_000; // proxies usually end a silent request after 30 seconds or more

/** Retention deletes a job completely only if its random id has this form. */
const randomId = () => Array.from(randomBytes(26), (byte) => "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"[byte % 32]).join("");

/** Records jobs and uses flows. Make one for your process. It needs no closing, because idle connections don't keep Node alive. */
export class Client {
  /** The generated client, with the token, for all other calls. It repeats nothing and sets no scope. */
  readonly store: StoreClient;
  readonly #connection: Connection;
  readonly #options: ClientOptions;
  #hasWorked = false;

  constructor(options: ClientOptions) {
    checkOptions(options, { ...connectionRules, retryForMs: milliseconds(0) });
    this.#options = { ...options };
    this.#connection = new Connection(options);
    this.store = this.#connection.store;
  }

  /** Records a job, which is durable when the promise resolves. An unknown kind is registered. */
  async record(kind: string, payload: unknown, options: RecordOptions = {}): Promise<Recorded> {
    checkOptions(options, { ...newJobRules, ...callRules, untilEnded: flag });
    checkNewJob(kind, options);
    const { id, delayMs, runAt, priority = 0, orderKey = "", uniqueKey = "", limitKey = "", untilEnded = false, signal } = options;
    if (untilEnded && !uniqueKey) throw malformed("untilEnded needs a uniqueKey");
    const { cause, ...trace } = currentOrigin();
    const tenantHash = currentJob.getStore()?.tenantHash ?? "";
    const headers = Object.entries({ ...trace, "countersign-tenant-hash": tenantHash }).filter(([, value]) => value);
    const idempotencyId = id || randomId();
    const scope = this.#scope(options);
    const due = runAt ? { notBefore: timestampFromDate(runAt) } : { delay: toDuration(delayMs ?? 0) };
    const job = { trigger: kind, idempotencyId, idIsRandom: !id, payload: encodePayload(payload), priority, orderKey, uniqueKey, limitKey };
    const dataSubject = dataSubjectOf(options);
    const send = () => this.#repeat("recordOccurrence", { ...job, ...due, scope, cause, dataSubject, untilEnded }, { signal, headers });
    const reply = await send().catch(async (error: unknown) => {
      if (!(error instanceof RefusedError && error.type === "unknown_trigger")) throw error;
      const triggers = [{ id: kind, schema: "true" }];
      await this.#repeat("registerTriggers", { eventStore: scope.eventStore, triggers, keepExisting: true }, options);
      return send();
    });
    return { id: reply.id, idempotencyId, alreadyRecorded: reply.alreadyRecorded };
  }

  /** Starts a flow, which a Go worker runs. */
  async startFlow(flow: string, input: unknown, options?: RecordOptions): Promise<Recorded> {
    return this.record(kindOfFlow(flow), input, options);
  }

  /** Sends a signal to a flow, which keeps it until it waits for it. */
  async signalFlow(flow: string, flowId: string, signal: string, payload: unknown, options: SignalOptions = {}) {
    checkOptions(options, { ...callRules, id: text, mayBeUnread: flag });
    check("the signal's name", signal, name);
    const content = { signal, signalId: options.id || randomId(), payload: encodePayload(payload), mayBeUnread: options.mayBeUnread ?? false };
    const { alreadySent } = await this.#repeat("signalFlow", { ...this.#flow(flow, flowId, options), ...content }, options);
    return { alreadySent };
  }

  /** Makes a flow undo its steps and end. It does not wait for that. */
  async cancelFlow(flow: string, flowId: string, options: CallOptions & { reason?: string | undefined } = {}): Promise<void> {
    checkOptions(options, { ...callRules, reason: text });
    await this.#repeat("cancelFlow", { ...this.#flow(flow, flowId, options), reason: options.reason ?? "" }, options);
  }

  /** Waits until a flow has ended, and returns its result. If it has failed or was cancelled, the error is a {@link FlowError}. */
  async waitForFlow<Result = unknown>(flow: string, flowId: string, options: CallOptions = {}): Promise<Result> {
    checkOptions(options, callRules);
    const request = { ...this.#flow(flow, flowId, options), wait: toDuration(flowWaitMs) };
    for (;;) {
      const end = await this.#repeat("getFlowResult", request, { signal: options.signal, timeoutMs: flowWaitMs + 5_000 });
      if (end.state === "completed") return decodePayload(end.result || "null") as Result;
      if (end.state !== "unfinished") throw new FlowError(end.error, end.state, end.errorNames);
      await sleep(50, options.signal); // a server that stops answers at once
    }
  }

  #scope({ tenant, eventStore }: CallOptions) {
    return { namespace: tenant || this.#options.tenant || "default", eventStore: eventStore || this.#options.eventStore || "default" };
  }

  #flow(flow: string, flowId: string, options: CallOptions) {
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
        const reply = await this.#connection.call(method, request, { timeoutMs: 10_000, ...settings });
        this.#hasWorked = true;
        return reply;
      } catch (thrown) {
        settings.signal?.throwIfAborted();
        const error = CountersignError.from(thrown);
        if (!isTransient(error)) throw ["unauthenticated", "denied"].includes(error.type) ? (doubt ?? error) : error;
        // A balancer can send a 404 too. So only a URL that has never worked is taken for a wrong one, and not at the first try.
        if (!this.#hasWorked && failures > 4 && isStray(error)) throw new UnknownOutcomeError(`check the url: ${error.message}`, "wrong_url");
        if (error instanceof UnknownOutcomeError) doubt = error;
        giveUpAt ??= now() + (this.#options.retryForMs ?? 20_000);
        if (now() >= giveUpAt) throw doubt ?? error;
        await sleep(Math.min(backoffMs(failures), giveUpAt - now()), settings.signal);
      }
    }
  }
}
