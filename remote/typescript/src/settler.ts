import { type Connection, repeat, type Request } from "./connection.js";
import { type CountersignError, fromDetail, isTransient, RefusedError, UnknownOutcomeError } from "./errors.js";
import { Discard, Never, type NotYet, type Snooze, Throttled } from "./job.js";
import { describeError } from "./log.js";
import { sleep, toDuration } from "./time.js";

const mostLeases = 1_000; // of one call
const gatherMs = 1; // for which a completion waits for others
const overtakeAfterMs = 50; // for which a slow batch of completions holds up the next one

/** A job whose completion is not stored yet. */
interface Completion {
  lease: string;
  resolve: (state: string) => void;
  reject: (error: unknown) => void;
}

/**
 * Stores the outcomes of attempts. Each method repeats its request until the server has answered, or the signal is aborted. That
 * is safe because a request names its lease, and it is useful after the lease has run out, until another worker claims the job.
 * Each returns the job's new state.
 */
export class Settler {
  #batch: Completion[] | undefined; // that more jobs can join
  #sending: Promise<void> | undefined; // the end of the last batch

  constructor(private readonly connection: Connection, private readonly signal: AbortSignal) {}

  /**
   * Jobs that end together share a call, and so do those that end during the previous call. So a lone completion is not
   * delayed, and the batches grow with the load.
   */
  complete(lease: string): Promise<string> {
    return new Promise((resolve, reject) => {
      if (!this.#batch || this.#batch.length === mostLeases) {
        this.#batch = [];
        this.#sending = this.#sendSoon(this.#batch, this.#sending);
      }
      this.#batch.push({ lease, resolve, reject });
    });
  }

  /** Without a delay, the server's growing one holds. It would take 0 for none. */
  fail(lease: string, error: unknown, delayMs: number | undefined): Promise<string> {
    const delay = delayMs === undefined ? {} : { delay: toDuration(Math.max(delayMs, 1)) };
    const never = error instanceof Never || error instanceof Discard;
    return this.#send("failOccurrence", { lease, error: describeError(error), never, ...delay });
  }

  /** Cancels the job. */
  discard(lease: string, reason: Discard): Promise<string> {
    return this.#send("failOccurrence", { lease, error: describeError(reason), never: true, discard: true });
  }

  /** A postponement that never counts. */
  snooze(lease: string, wish: Snooze): Promise<string> {
    return this.#send("releaseOccurrence", { lease, delay: toDuration(Math.max(wish.delayMs, 1)), uncounted: true });
  }

  /** Gives a job back, so that the attempt does not count. */
  release(lease: string): Promise<string> {
    return this.#send("releaseOccurrence", { lease });
  }

  /** If the caller may not pause the limit, only the job waits. Operators then see the refusal as its last error. */
  postpone(lease: string, wish: NotYet): Promise<string> {
    const request = { lease, delay: toDuration(Math.max(wish.delayMs, 1)) };
    return this.#send("releaseOccurrence", { ...request, throttles: wish instanceof Throttled ? wish.limit : "" }).catch((error: unknown) => {
      if (!(error instanceof RefusedError) || error.type === "lease_lost") throw error;
      return this.#send("releaseOccurrence", { ...request, failure: error.message });
    });
  }

  async #send(method: "failOccurrence" | "releaseOccurrence", request: Request<typeof method>): Promise<string> {
    const { state } = await repeat(() => this.connection.call(method, request, { signal: this.signal }), this.signal);
    return state;
  }

  /** Sends a batch after the previous one, and repeats the completions that have no final result. It never rejects. */
  async #sendSoon(batch: Completion[], previous: Promise<void> | undefined): Promise<void> {
    await new Promise<void>((resolve) => {
      const timer = setTimeout(resolve, overtakeAfterMs);
      void Promise.all([previous, sleep(gatherMs)]).then(() => {
        clearTimeout(timer);
        resolve();
      });
    });
    if (this.#batch === batch) this.#batch = undefined;
    const open = new Set(batch);
    await repeat(() => this.#completeAll(open), this.signal).catch((error: unknown) => open.forEach(({ reject }) => reject(error)));
  }

  /** Sends one call, and removes the completions that have a final result. It rejects if any are left. */
  async #completeAll(open: Set<Completion>): Promise<void> {
    const sent = [...open];
    const { results } = await this.connection.call("completeOccurrences", { leases: sent.map(({ lease }) => lease) }, { signal: this.signal });
    let transient: CountersignError | undefined;
    for (const [i, completion] of sent.entries()) {
      const result = results[i];
      if (result?.settled) {
        completion.resolve(result.settled.state);
      } else {
        const error = result?.error ? fromDetail(result.error) : new UnknownOutcomeError("the response has no result for the job");
        if (isTransient(error)) {
          transient = error;
          continue;
        }
        completion.reject(error);
      }
      open.delete(completion);
    }
    if (transient) throw transient;
  }
}
