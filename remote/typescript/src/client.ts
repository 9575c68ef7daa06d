import { abortSignal, check, checkOptions, flag, milliseconds, name, text } from "./check.js";
import { type CallSettings, Connection, type ConnectionOptions, connectionRules } from "./connection.js";
import type { Method, Reply, Request, StoreClient } from "./connection.js";
import { currentJob, currentOrigin } from "./context.js";
import { CountersignError, FlowError, isCancelledAlready, isStray, isTransient, RefusedError, UnknownOutcomeError } from "./errors.js";
import { kindOfFlow } from "./new-job.js";
import { decodePayload, encodePayload } from "./payload.js";
import { encodeBatches, encodeJob, PartlyRecordedError, randomId, type Recorded, type RecordedJobOptions, recordRules } from "./record.js";
import { decodeStatus, type FlowState, type JobStatus } from "./status.js";
import { backoffMs, now, sleep, toDuration } from "./time.js";

export interface ClientOptions extends ConnectionOptions {
  /** For how long a call is repeated while the server is away or its reply is lost. The default is 20 seconds. */
  retryForMs?: number | undefined;
}

export interface CallOptions extends Pick<ConnectionOptions, "tenant" | "eventStore"> {
  /** Ends the call with the signal's reason. The call may have had its effect by then. */
  signal?: AbortSignal | undefined;
}

export interface RecordOptions extends RecordedJobOptions, CallOptions {}

export interface SignalOptions extends CallOptions {
  /** Your id. The flow gets a signal with the same name and id only once. The default is a random one. */
  id?: string | undefined;
  /** The flow need not take the signal. Otherwise an operator is told if it is left unread. */
  mayBeUnread?: boolean | undefined;
}

/** The fields of a request that say where its jobs go, and what has led to them. */
interface Place {
  scope: { namespace: string; eventStore: string };
  cause: string;
}

const callRules = { signal: abortSignal, tenant: text, eventStore: text };
const flowWaitMs = 20_000; // proxies usually end a silent request after 30 seconds or more
const storedId = /^[0-9a-f]{64}$/;

/**
 * Records, reads and cancels jobs, and uses flows. Make one for your process. It needs no closing, because idle
 * connections don't keep Node alive.
 */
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
    checkOptions(options, { ...recordRules, ...callRules });
    const job = encodeJob(kind, payload, options);
    const reply = await this.#record(kind, options, (place, settings) => this.#repeat("recordOccurrence", { ...job, ...place }, settings));
    return { id: reply.id, idempotencyId: job.idempotencyId, alreadyRecorded: reply.alreadyRecorded };
  }

  /**
   * Records a job for each payload, and returns their results in that order. A {@link NewJob} gives one job its own
   * options. Up to 1,000 jobs with 12 MiB of payloads are recorded in one commit, so all or none. More take several
   * commits, and an error after the first one is a {@link PartlyRecordedError}.
   */
  async recordAll(kind: string, payloads: readonly unknown[], options: Omit<RecordOptions, "id" | "uniqueKey"> = {}): Promise<Recorded[]> {
    checkOptions(options, { ...recordRules, ...callRules });
    const recorded: Recorded[] = [];
    for (const records of encodeBatches(kind, payloads, options)) {
      const send = (place: Place, settings: CallSettings) => this.#repeat("recordOccurrences", { records, ...place }, settings);
      const { results } = await this.#record(kind, options, send).catch((error: unknown) => {
        throw recorded.length > 0 ? new PartlyRecordedError(recorded, error) : error;
      });
      for (const [index, { id, alreadyRecorded }] of results.entries()) {
        recorded.push({ id, idempotencyId: records[index]?.idempotencyId ?? "", alreadyRecorded });
      }
    }
    return recorded;
  }

  /**
   * Returns a job by your own id, or by the `id` of its {@link Recorded}. It needs the right `read`, `work` or
   * `operate`. If the queue has no such job of this kind, the error is a `RefusedError` of the type
   * `unknown_occurrence`.
   */
  async read<Payload = unknown>(kind: string, id: string, options: CallOptions = {}): Promise<JobStatus<Payload>> {
    checkOptions(options, callRules);
    return decodeStatus(await this.#find(kind, id, options)) as JobStatus<Payload>;
  }

  /**
   * Ends a job for good, and aborts its handler's signal if it runs. It finds the job as {@link read} does, needs the
   * right `operate`, and can be repeated. If the job has completed, the error is a `RefusedError` of the type
   * `finished`.
   */
  async cancel(kind: string, id: string, options: CallOptions & { reason?: string | undefined } = {}): Promise<void> {
    checkOptions(options, { ...callRules, reason: text });
    const job = await this.#find(kind, id, options);
    const request = { scope: this.#scope(options), id: job.id, reason: options.reason ?? "" };
    await this.#repeat("cancelOccurrence", request, options).catch((error: unknown) => {
      if (!isCancelledAlready(error)) throw error;
    });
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

  /** Returns whether a flow is running, is stuck or has ended, without waiting. */
  async readFlow(flow: string, flowId: string, options: CallOptions = {}): Promise<FlowState> {
    checkOptions(options, callRules);
    const { state, reason } = await this.#repeat("getFlowState", this.#flow(flow, flowId, options), options);
    return { state: state as FlowState["state"], reason };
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

  /** Sends jobs with what they inherit from the running one, and registers their kind if that is new. */
  async #record<Result>(kind: string, options: CallOptions, send: (place: Place, settings: CallSettings) => Promise<Result>): Promise<Result> {
    const { cause, ...trace } = currentOrigin();
    const tenantHash = currentJob.getStore()?.tenantHash ?? "";
    const headers = Object.entries({ ...trace, "countersign-tenant-hash": tenantHash }).filter(([, value]) => value);
    const place = { scope: this.#scope(options), cause };
    const settings = { signal: options.signal, headers };
    try {
      return await send(place, settings);
    } catch (error) {
      if (!(error instanceof RefusedError && error.type === "unknown_trigger")) throw error;
    }
    const triggers = [{ id: kind, schema: "true" }];
    await this.#repeat("registerTriggers", { eventStore: place.scope.eventStore, triggers, keepExisting: true }, options);
    return send(place, settings);
  }

  /** Tries the caller's own id first, because that can be a hash too. */
  async #find(kind: string, id: string, options: CallOptions): Promise<Reply<"getOccurrence">> {
    check("the kind", kind, name);
    check("the job's id", id, name);
    const scope = this.#scope(options);
    try {
      return await this.#repeat("getOccurrence", { scope, trigger: kind, idempotencyId: id }, options);
    } catch (error) {
      if (!(error instanceof RefusedError && error.type === "unknown_occurrence" && storedId.test(id))) throw error;
      const job = await this.#repeat("getOccurrence", { scope, id }, options);
      if (job.trigger !== kind) throw error;
      return job;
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
