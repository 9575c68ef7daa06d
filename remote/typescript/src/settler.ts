import { inspect } from "node:util";
import { Completions } from "./completions.js";
import { type CallSettings, repeat } from "./connection.js";
import { CountersignError, isTransient } from "./errors.js";
import { Never, type NotYet, Throttled } from "./job.js";
import type { Log } from "./log.js";
import type { Settings } from "./settings.js";
import { toDuration } from "./time.js";

/**
 * Stores the outcomes of attempts. Each method repeats its request until the server has answered, or the signal is aborted. That
 * is safe because a request names its lease, and it is useful after the lease has run out, until another worker claims the job.
 */
export class Settler {
  readonly #limits: CallSettings;
  readonly #completions: Completions;

  constructor(
    private readonly settings: Settings,
    private readonly signal: AbortSignal,
  ) {
    this.#limits = { signal, timeoutMs: 5_000 };
    this.#completions = new Completions(settings.connection, this.#limits);
  }

  async complete(lease: string): Promise<void> {
    await repeat(() => this.#completions.complete(lease), this.signal);
  }

  async fail(lease: string, error: unknown, log: Log): Promise<void> {
    const request = { lease, error: describe(error), never: error instanceof Never };
    const { state } = await repeat(() => this.settings.connection.call("failOccurrence", request, this.#limits), this.signal);
    if (state === "quarantined") log("error", "a job is quarantined", { reason: request.error });
  }

  /** Gives a job back, so that the attempt does not count. */
  async release(lease: string, delayMs = 0, throttles = ""): Promise<string> {
    const request = { lease, throttles, ...(delayMs > 0 && { delay: toDuration(delayMs) }) };
    const { state } = await repeat(() => this.settings.connection.call("releaseOccurrence", request, this.#limits), this.signal);
    return state;
  }

  async postpone(lease: string, kind: string, wish: NotYet, log: Log): Promise<void> {
    let limit = wish instanceof Throttled ? wish.limit : "";
    if (limit && this.settings.kinds.get(kind)?.limits?.every(({ name }) => name !== limit)) {
      log("error", "only this job waits, because its kind does not list the limit", { limit });
      limit = "";
    }
    const state = await this.release(lease, wish.delayMs, limit).catch((error: unknown) => {
      if (!limit || isTransient(error) || CountersignError.from(error).type === "lease_lost") throw error;
      log("warn", "only this job waits, because the limit could not be paused", { limit, err: error });
      return this.release(lease, wish.delayMs);
    });
    if (state === "quarantined") log("error", "a job is quarantined", { reason: "it was postponed too often" });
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
