import { isTransient } from "./errors.js";
import type { Settings } from "./settings.js";
import { Alarm, now, toDuration } from "./time.js";

/**
 * Renews a lease until it is closed or refused. That goes on after it has run out, since it is the worker's until another one
 * claims the job. Its time counts from before each request, so this process sees its end before the store does.
 */
export class Lease {
  #isKept = true;
  #reportsOverdue = false;
  #confirmedAt = 0;
  #error: unknown;
  readonly #renewal = new Alarm(() => void this.renew().catch(() => undefined)); // it tries again by itself
  readonly #expiry = new Alarm(() => this.onEnd("the lease could not be renewed in time", this.#error));

  constructor(
    private readonly settings: Settings,
    private readonly token: string,
    private readonly onEnd: (reason: string, cause: unknown) => void,
  ) {}

  /** Whether enough of it is left to begin a handler. */
  get isFresh(): boolean {
    return now() < this.#confirmedAt + this.settings.leaseMs / 2;
  }

  /** Whether a claim could take the job over: the lease could run out while that waits, or may have been ended before the term. */
  isAtRisk(termBeganAt: number): boolean {
    return this.#isKept && (this.#confirmedAt < termBeganAt || !this.isFresh);
  }

  /** Says that the store has granted the lease, no earlier than at this time. */
  confirm(time: number): void {
    this.#confirmedAt = Math.max(this.#confirmedAt, time);
    this.#renewal.set(this.#confirmedAt + this.settings.leaseMs / 3);
    // An eighth is kept back for handlers that need a moment to return, and for clocks of different speeds.
    this.#expiry.set(this.#confirmedAt + (this.settings.leaseMs * 7) / 8);
  }

  /** Lets the renewals say that the handler has outlasted its timeout, so that the alerts see the job. */
  reportOverdue(): void {
    this.#reportsOverdue = true;
    if (this.#isKept) this.#renewal.set(now());
  }

  /** Rejects if it is not known afterwards whether the worker has the lease. */
  async renew(signal?: AbortSignal): Promise<void> {
    const { connection, leaseMs } = this.settings;
    const timeoutMs = Math.min(Math.max(leaseMs / 4, 250), 10_000);
    const askedAt = now();
    const overdue = this.#reportsOverdue;
    try {
      await connection.call("renewOccurrenceLease", { lease: this.token, length: toDuration(leaseMs), overdue }, { signal, timeoutMs });
      if (this.#isKept) this.confirm(askedAt);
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
