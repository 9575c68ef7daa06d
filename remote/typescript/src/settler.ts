import { inspect } from "node:util";
import { type Connection, repeat, type Request } from "./connection.js";
import { fromDetail, RefusedError, UnknownOutcomeError } from "./errors.js";
import type { CompleteOccurrencesResponse } from "./gen/countersign/v1/store_pb.js";
import { Never, type NotYet, Throttled } from "./job.js";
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

  fail(lease: string, error: unknown): Promise<string> {
    return this.#send("failOccurrence", { lease, error: describe(error), never: error instanceof Never });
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

/** The text that operators see. It leaves out the properties of an error, where HTTP clients keep their credentials. */
function describe(error: unknown, depth = 0): string {
  try {
    if (!(error instanceof Error)) return (typeof error === "string" && error ? error : inspect(error, { depth: 1 })).slice(0, 4_096);
    const cause = error.cause === undefined || depth === 4 ? "" : `: ${describe(error.cause, depth + 1)}`;
    return (String(error) + cause).slice(0, 4_096);
  } catch {
    return "an error that can't be printed";
  }
}
