import { check, milliseconds, name } from "./check.js";
import type { Meta } from "./meta.js";

/** One attempt at a job. */
export interface Job<Payload = unknown> {
  /** The parsed JSON. The type is your promise, and nothing checks it. An integer beyond the safe range is a bigint. */
  readonly payload: Payload;
  /** The job's id in the store, which is the same in each attempt. */
  readonly id: string;
  /** The idempotency key to send to other systems. Unlike `id`, it differs between two databases. */
  readonly globalId: string;
  /** The `id` with which the job was recorded. */
  readonly idempotencyId: string;
  readonly kind: string;
  /** 1 for the first. */
  readonly attempt: number;
  /**
   * Whether the job is quarantined if this attempt fails, by the kind's stored `attempts` at the time of the claim. If
   * none are set, a job with an order key has no last attempt. A crash can end the last attempt before your code has
   * reacted. Reading it throws a `RefusedError` of the type `unsupported` if the server's own adapter does not tell.
   * It is optional only for the jobs that your tests write.
   */
  readonly isLastAttempt?: boolean;
  readonly tenant: string;
  readonly orderKey: string;
  readonly limitKey: string;
  /**
   * The metadata that it was recorded with. Bytes that are not UTF-8 read as U+FFFD, but its follow-up jobs inherit them
   * unchanged. It is optional only for the jobs that your tests write.
   */
  readonly meta?: Meta;
}

/**
 * Does a job. If it returns, the job is completed. If it throws, the job is tried again.
 * The signal is aborted at the timeout, after a cancellation, when the worker stops, and when it may lose the job. A handler that has
 * read `context.signal`, and returns after that, has not finished, because the signal may have cut its calls off.
 */
export type Handler<Payload = unknown> = (job: Job<Payload>, context: { readonly signal: AbortSignal }) => unknown;

/**
 * Runs around every handler of a worker, and must call `next` once. That runs the handler, and rejects with what the
 * handler throws, also with a {@link Snooze} and the like. The hook can throw another error instead, but it can't
 * suppress one.
 */
export type Around = (job: Job, next: () => Promise<void>) => unknown;

/** The default `concurrency` of a job kind, which is no limit. Each worker still has its own limit. */
export const UNLIMITED = 1_000_000;

/** The options of a job kind. All but `timeoutMs` and `retryDelayMs` are stored, and bind the other workers too. */
export interface JobOptions {
  /** After so many failed attempts, the job is quarantined. The default is 10, but no limit for a job with an order key. */
  attempts?: number | undefined;
  /** How many jobs of the kind can run at the same time for each tenant. The default is {@link UNLIMITED}. */
  concurrency?: number | undefined;
  /** When the handler's signal is aborted. If it ignores that, the attempt fails ten seconds later. The default is that of the worker. */
  timeoutMs?: number | undefined;
  /** Holds for each tenant separately, as `concurrency` does. For a quota that all tenants share, use `limits`. */
  rateLimit?: RateLimit | undefined;
  /** Limits that the kind shares with others. Without the option, those that are stored hold. An empty list removes them. */
  limits?: readonly Limit[] | undefined;
  /** A cron expression, such as `CRON_TZ=Europe/Berlin 0 8 * * *`. Each tick records a job. It stays stored until you pass `false`. */
  schedule?: string | false | undefined;
  /** The wait after a failed attempt. The default is a second, doubled with each attempt up to ten minutes. */
  retryDelayMs?: number | ((attempt: number) => number) | undefined;
}

/** Lets `count` jobs begin in each period. */
export interface RateLimit {
  count: number;
  periodMs: number;
  /** How many can begin at once after a pause. By default, they are spread over the period. */
  burst?: number | undefined;
}

/**
 * A named limit, which counts the jobs of all kinds that list it, over all tenants. It needs a concurrency, a rate
 * limit or both.
 */
export interface Limit {
  name: string;
  concurrency?: number | undefined;
  rateLimit?: RateLimit | undefined;
  /** Counts the jobs of each `limitKey` apart. */
  perKey?: boolean | undefined;
}

/** Throw it if no retry can succeed. The job is quarantined at once. */
export class Never extends Error {
  override name = "Never";
}

/** Throw it if the job has become pointless. It is cancelled, with the message as its last error, and raises no alert. */
export class Discard extends Error {
  override name = "Discard";
}

/** Throw it if it is too early. The job waits, and the attempt does not count. After 1,000 times, each one does. */
export class NotYet extends Error {
  override name = "NotYet";

  /** A delay that was computed can have just passed, so it may be negative. */
  constructor(readonly delayMs: number, options?: ErrorOptions) {
    super(`the job waits for ${delayMs} ms`, options);
    check("delayMs", delayMs < 0 ? 0 : delayMs, milliseconds(0));
  }
}

/** Throw it to run again after the delay. Unlike {@link NotYet}, it never counts, so a handler that polls must give up by itself. */
export class Snooze extends NotYet {
  override name = "Snooze";
}

/** Throw it after an answer such as 429. It is like {@link NotYet}, and also pauses a named limit, or this job's key in it. */
export class Throttled extends NotYet {
  override name = "Throttled";

  /** The delay is at least a second and at most an hour. `NaN`, as from a missing Retry-After, is a second. */
  constructor(readonly limit: string, delayMs: number, options?: ErrorOptions) {
    super(Math.min(Math.max(delayMs || 0, 1_000), 3_600_000), options);
    check("the limit's name", limit, name);
  }
}
