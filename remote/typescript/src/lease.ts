import { callTimeoutMs } from "./connection.js";
import { isTransient } from "./errors.js";
import type { Settings } from "./settings.js";
import { Alarm, now, toDuration } from "./time.js";

/**
 * Renews a lease until it is closed or refused. That goes on after it has run out, since it is the worker's until another one
 * claims the job. Its time counts from before each request, so this process sees its end before the store does.
 */
export class Lease {
  #isKept = true;
  #hasExpired = false;
  #error: unknown;
  readonly #renewal = new Alarm(() => {
    // An eighth is kept back for handlers that need a moment to return, and for clocks of different speeds.
    if (!this.#hasExpired) this.#expiry.set(this.confirmedAt + (this.settings.leaseMs * 7) / 8);
    this.renew().catch(() => undefined); // it tries again by itself
  });
  readonly #expiry = new Alarm(() => {
    this.#hasExpired = true;
    this.onEnd("the lease could not be renewed in time", this.#error);
  });

  constructor(
    private readonly settings: Settings,
    private readonly token: string,
    private confirmedAt: number,
    private readonly onEnd: (reason: string, cause: unknown) => void,
  ) {
    this.#renewal.set(confirmedAt + settings.leaseMs / 3);
  }

  /** Whether enough of it is left to begin a handler. */
  get isFresh(): boolean {
    return now() < this.confirmedAt + this.settings.leaseMs / 2;
  }

  /** Whether a claim could take the job over: the lease could run out while that waits, or may have been ended before the term. */
  isAtRisk(termBeganAt: number): boolean {
    return this.#isKept && (this.confirmedAt < termBeganAt || !this.isFresh);
  }

  /** Rejects if it is not known afterwards whether the worker has the lease. */
  async renew(signal?: AbortSignal): Promise<void> {
    const { connection, leaseMs } = this.settings;
    const request = { lease: this.token, length: toDuration(leaseMs) };
    const limits = { signal, timeoutMs: Math.min(Math.max(leaseMs / 4, 250), callTimeoutMs) };
    const askedAt = now();
    try {
      await connection.call("renewOccurrenceLease", request, limits);
      this.confirmedAt = Math.max(this.confirmedAt, askedAt);
      this.#hasExpired = false;
      this.#expiry.set(Infinity);
      if (this.#isKept) this.#renewal.set(this.confirmedAt + leaseMs / 3);
    } catch (error) {
      if (!this.#isKept) return;
      if (isTransient(error)) {
        this.#error = error;
        this.#renewal.set(now() + Math.min(leaseMs / 20, 1_000));
        throw error;
      }
      this.close();
      this.onEnd("the lease is lost", error);
    }
  }

  close(): void {
    this.#isKept = false;
    this.#renewal.set(Infinity);
    this.#expiry.set(Infinity);
  }
}
