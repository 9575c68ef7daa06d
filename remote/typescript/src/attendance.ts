import { randomUUID } from "node:crypto";
import { durationMs, timestampFromMs } from "@bufbuild/protobuf/wkt";
import type { Request } from "./connection.js";
import { type CountersignError, isShutdown, RefusedError, RetryableError, UnknownOutcomeError } from "./errors.js";
import type { CancelledOccurrence } from "./gen/countersign/v1/store_pb.js";
import type { Settings } from "./settings.js";
import { Alarm, backoffMs, now, sleep } from "./time.js";

// A server ends the leases five seconds after a stream has ended. These two leave a handler a second to return.
const trustAfterMessageMs = 4_000;
const trustAfterBreakMs = 3_000;
const firstMessageMs = 5_000; // the server writes to its database first
const silenceMs = 2_000; // a message is due each second
const drift = 1.001; // how much faster this clock can be than the server's

const late = "late";

export interface AttendanceListener {
  onChange(): void;
  onCancelled(job: CancelledOccurrence): void;
  onTermEnd(reason: CountersignError): void;
}

/**
 * Keeps an Attend stream open, and says when the handlers must stop because a server may end their leases.
 *
 * A message that was sent at the time s proves that no lease is ended before s + 5 s. A term is a time that such proofs cover.
 *
 * 1. There is one stream at a time. The next one is opened as soon as that breaks or is silent.
 * 2. Each message extends the term to s + 4 s, or begins a new one. A break shortens it to at most three more seconds.
 * 3. A server that stops says so, and ends no lease. The term then has no end, and the leases alone decide. The next stream is
 *    a risk again, even without a message. So it is opened only when a server answers, and the term then ends 4 s later.
 *
 * s is the time of the request plus the message's age. Its arrival proves nothing, since it may have waited in a proxy.
 * A stream that is still open has ended no lease. So after a blocked event loop, its waiting messages can save the term, but
 * those of a new stream can't.
 */
export class Attendance {
  /** When the current term has begun. It is undefined between two terms. */
  termBeganAt: number | undefined;
  /** Why there is no healthy stream. */
  error: CountersignError | undefined;

  #isOpen = false;
  readonly #termEnd = new Alarm(() => this.#endTerm());

  constructor(
    private readonly settings: Settings,
    private readonly listener: AttendanceListener,
  ) {}

  /** Whether handlers may run now. It looks at the clock, because the alarm can be late. */
  get isTrusted(): boolean {
    return this.termBeganAt !== undefined && now() < this.#termEnd.at;
  }

  get permitsClaims(): boolean {
    return this.#isOpen && this.isTrusted;
  }

  get #reliesOnLeases(): boolean {
    return this.termBeganAt !== undefined && this.#termEnd.at === Infinity;
  }

  /** Is called instead of {@link keep} if there are no streams. */
  skip(): void {
    this.termBeganAt = now();
    this.#isOpen = true;
  }

  /** Has one stream after another, until the signal is aborted. */
  async keep(namesProcess: boolean, signal: AbortSignal): Promise<void> {
    const { scope, worker } = this.settings;
    const process = namesProcess ? randomUUID() : "";
    let sentAt = 0; // must grow, even if the wall clock is set back
    for (let failures = 0; !signal.aborted; failures++) {
      if (!this.#reliesOnLeases || (await this.#findServer(signal))) {
        sentAt = Math.max(Date.now(), sentAt + 1);
        const messages = await this.#attend({ scope, worker, process, sentAt: timestampFromMs(sentAt) }, signal);
        if (messages > 1) failures = 0;
      }
      const canSaveHandlers = this.isTrusted && !this.#reliesOnLeases;
      await sleep(backoffMs(failures, canSaveHandlers ? 400 : 2_000), signal);
    }
    this.#termEnd.set(Infinity);
  }

  async #findServer(signal: AbortSignal): Promise<boolean> {
    try {
      await this.settings.connection.call("readCapabilities", {}, { signal, timeoutMs: firstMessageMs });
      return true;
    } catch (error) {
      this.error = this.settings.connection.explain(error);
      return this.error instanceof RefusedError; // the stream gets the same answer, which ends the worker
    }
  }

  /** Reads one stream until it fails, and returns the number of its messages. */
  async #attend(request: Request<"attend">, signal: AbortSignal): Promise<number> {
    const { connection, origin } = this.settings;
    const hasRelied = this.#reliesOnLeases;
    // A slow request makes all messages of its stream look late, so it is replaced. If the next one is no better, that is kept.
    const mostLagMs = this.error?.type === late ? 3_000 : 2_000;
    const stream = new AbortController();
    const abort = () => stream.abort();
    const watchdog = new Alarm(abort);
    let messages = 0;
    let sentAt = now();
    let lastAgeMs = 0;
    if (hasRelied) this.#termEnd.set(sentAt + trustAfterMessageMs);
    watchdog.set(sentAt + firstMessageMs);
    signal.addEventListener("abort", abort);
    try {
      for await (const message of connection.store.attend(request, { signal: stream.signal, headers: origin })) {
        const isFirst = ++messages === 1;
        const ageMs = message.age ? durationMs(message.age) : 0;
        sentAt = Math.min(sentAt + Math.max(ageMs - lastAgeMs, 0) * drift, now());
        lastAgeMs = ageMs;
        watchdog.set(now() + silenceMs);
        for (const job of message.cancelled) this.listener.onCancelled(job);
        if (isFirst && !this.isTrusted) this.#endTerm();
        this.#noteMessage(sentAt, isFirst, mostLagMs);
      }
      throw new UnknownOutcomeError("the stream has ended");
    } catch (thrown) {
      const isSilent = stream.signal.aborted && !signal.aborted;
      const error = isSilent ? silenceError(messages) : connection.explain(thrown);
      if (isSilent && messages > 0) connection.close(); // the other connections have probably died too, and their calls wait in vain
      const isUnsent = error instanceof RetryableError && error.type === "" && messages === 0;
      this.#noteBreak(error, isShutdown(error) ? messages > 0 || hasRelied : hasRelied && isUnsent);
      return messages;
    } finally {
      abort();
      watchdog.set(Infinity);
      signal.removeEventListener("abort", abort);
    }
  }

  #noteMessage(sentAt: number, isFirst: boolean, mostLagMs: number): void {
    const hasTerm = this.termBeganAt !== undefined;
    const until = sentAt + trustAfterMessageMs;
    if (hasTerm && until > this.#termEnd.at) this.#termEnd.set(until);
    if ((isFirst || !hasTerm) && now() - sentAt > mostLagMs) throw lateError();
    if (!hasTerm) {
      this.termBeganAt = now();
      this.#termEnd.set(until);
    }
    this.#isOpen = true;
    this.error = undefined;
    this.listener.onChange();
  }

  #noteBreak(error: CountersignError, endsNoLease: boolean): void {
    this.#isOpen = false;
    this.error = error;
    if (this.isTrusted) this.#termEnd.set(endsNoLease ? Infinity : Math.min(this.#termEnd.at, now() + trustAfterBreakMs));
    else this.#endTerm();
    this.listener.onChange();
  }

  #endTerm(): void {
    if (this.termBeganAt === undefined) return;
    this.termBeganAt = undefined;
    this.#termEnd.set(Infinity);
    this.listener.onTermEnd(this.error ?? lateError());
  }
}

function lateError(): RetryableError {
  return new RetryableError("the stream's messages come too late: if a proxy holds streams back, set attend: false", late);
}

function silenceError(messages: number): UnknownOutcomeError {
  return new UnknownOutcomeError(messages > 0 ? "the stream has gone silent" : "the stream has no message: if a proxy holds streams back, set attend: false");
}
