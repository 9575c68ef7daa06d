import { type Connection, repeat, type Request } from "./connection.js";
import { fromDetail, RefusedError, UnknownOutcomeError } from "./errors.js";
import type { CompleteOccurrencesResponse } from "./gen/countersign/v1/store_pb.js";
import { Discard, Never, type NotYet, type Snooze, Throttled } from "./job.js";
import { describeError } from "./log.js";
import { sleep, toDuration } from "./time.js";

const mostLeases = 1_000; // of one call
const gatherMs = 1; // for which a completion waits for others

/**
 * Stores the outcomes of attempts. Each method repeats its request until the server has answered, or the signal is aborted. That
 * is safe because a request names its lease, and it is useful after the lease has run out, until another worker claims the job.
 * Each returns the job's new state.
 */
export class Settler {
  #batch: { leases: string[]; reply: Promise<CompleteOccurrencesResponse> } | undefined; // that more jobs can join

  constructor(private readonly connection: Connection, private readonly signal: AbortSignal) {}

  /** Jobs that end together share a call, so the batches grow with the load. */
  complete(lease: string): Promise<string> {
    return repeat(async () => {
      if (!this.#batch || this.#batch.leases.length === mostLeases) {
        const leases: string[] = [];
        this.#batch = { leases, reply: this.#sendSoon(leases) };
      }
      const place = this.#batch.leases.push(lease) - 1;
      const result = (await this.#batch.reply).results[place];
      if (result?.settled) return result.settled.state;
      throw result?.error ? fromDetail(result.error) : new UnknownOutcomeError("the response has no result for the job");
    }, this.signal);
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

  async #sendSoon(leases: string[]): Promise<CompleteOccurrencesResponse> {
    await sleep(gatherMs);
    if (this.#batch?.leases === leases) this.#batch = undefined;
    return this.connection.call("completeOccurrences", { leases }, { signal: this.signal });
  }
}
