import { durationMs, timestampFromMs } from "@bufbuild/protobuf/wkt";
import type { Request } from "./connection.js";
import { CountersignError, isShutdown, isTransient, RetryableError, UnknownOutcomeError } from "./errors.js";
import type { CancelledOccurrence } from "./gen/countersign/v1/store_pb.js";
import type { Settings } from "./settings.js";
import { Alarm, backoffMs, type Changes, now, sleep } from "./time.js";

// A server ends the leases five seconds after a stream has ended. These two leave a handler a second to return.
const trustAfterMessageMs = 4_000;
const trustAfterBreakMs = 3_000;
const firstMessageMs = 5_000; // the server writes to its database first
const silenceMs = 2_000; // a message is due each second
const drift = 1.001; // how much faster this clock can be than the server's

const advice = "if a proxy holds streams back, set attend: false";
const late = new RetryableError(`the stream's messages come too late: ${advice}`);

/** What an {@link Attendance} needs of its run. */
interface AttendedRun {
  readonly settings: Settings;
  readonly changes: Changes;
  onCancelled(job: CancelledOccurrence): void;
  onTermEnd(err: CountersignError): void;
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
  /** When the current term has begun. It is undefined between two terms. A worker without streams has one endless term. */
  termBeganAt: number | undefined;
  /** Why there is no healthy stream. */
  error: CountersignError | undefined;
  readonly #termEnd = new Alarm(() => this.#endTerm());

  constructor(private readonly run: AttendedRun) {}

  /** Whether handlers may run now. It looks at the clock, because the alarm can be late. */
  get isTrusted(): boolean {
    return this.termBeganAt !== undefined && now() < this.#termEnd.at;
  }

  get #reliesOnLeases(): boolean {
    return this.isTrusted && this.#termEnd.at === Infinity;
  }

  /** Has one stream after another, until the signal is aborted. */
  async keep(signal: AbortSignal): Promise<void> {
    const { connection, scope, worker, process } = this.run.settings;
    const isAnswered = () => connection.call("readCapabilities", {}, { signal }).then(() => true, (error: unknown) => !isTransient(error));
    let sentAt = 0; // must grow, even if the wall clock is set back
    for (let failures = 0; !signal.aborted; failures++) {
      if (!this.#reliesOnLeases || (await isAnswered())) {
        sentAt = Math.max(Date.now(), sentAt + 1);
        const messages = await this.#attend({ scope, worker, process, sentAt: timestampFromMs(sentAt) });
        if (messages > 1) failures = 0;
      }
      await sleep(backoffMs(failures, this.isTrusted ? 400 : 2_000), signal);
    }
    this.#termEnd.set(Infinity);
  }

  /** Reads one stream until it fails or the connection is closed, and returns the number of its messages. */
  async #attend(request: Request<"attend">): Promise<number> {
    const { connection, origin } = this.run.settings;
    const hasRelied = this.#reliesOnLeases;
    // A slow request makes all messages of its stream look late, so it is replaced. If the next one is no better, that is kept.
    const mostLagMs = this.error === late ? 3_000 : 2_000;
    const stream = new AbortController();
    const watchdog = new Alarm(() => stream.abort());
    let messages = 0;
    let sentAt = now();
    let lastAgeMs = 0;
    if (hasRelied) this.#termEnd.set(sentAt + trustAfterMessageMs);
    watchdog.set(sentAt + firstMessageMs);
    try {
      for await (const message of connection.store.attend(request, { signal: stream.signal, headers: origin })) {
        const ageMs = message.age ? durationMs(message.age) : 0;
        sentAt = Math.min(sentAt + (ageMs - lastAgeMs) * drift, now());
        lastAgeMs = ageMs;
        messages++;
        watchdog.set(now() + silenceMs);
        for (const job of message.cancelled) this.run.onCancelled(job);
        this.#noteMessage(sentAt, messages === 1, mostLagMs);
      }
      throw new UnknownOutcomeError("the stream has ended");
    } catch (thrown) {
      const isSilent = stream.signal.aborted;
      if (isSilent && messages > 0) connection.sockets.close(); // the others have probably died too, and their calls wait in vain
      const error = isSilent ? new UnknownOutcomeError(`the stream is silent: ${advice}`) : CountersignError.from(thrown);
      const isNoStream = error instanceof RetryableError && messages === 0 && (error.type === "" || isShutdown(error));
      this.#noteBreak(error, (messages > 0 && isShutdown(error)) || (hasRelied && isNoStream));
      return messages;
    } finally {
      stream.abort();
      watchdog.set(Infinity);
    }
  }

  #noteMessage(sentAt: number, isFirst: boolean, mostLagMs: number): void {
    if (isFirst && !this.isTrusted) this.#endTerm();
    const hasTerm = this.termBeganAt !== undefined;
    const until = sentAt + trustAfterMessageMs;
    if (hasTerm) this.#termEnd.set(Math.max(until, this.#termEnd.at));
    if ((isFirst || !hasTerm) && now() - sentAt > mostLagMs) throw late;
    if (!hasTerm) this.#termEnd.set(until);
    this.termBeganAt ??= now();
    this.error = undefined;
    this.run.changes.notify();
  }

  #noteBreak(error: CountersignError, endsNoLease: boolean): void {
    this.error = error;
    if (this.isTrusted) this.#termEnd.set(endsNoLease ? Infinity : Math.min(this.#termEnd.at, now() + trustAfterBreakMs));
    else this.#endTerm();
    this.run.changes.notify();
  }

  #endTerm(): void {
    if (this.termBeganAt !== undefined) this.run.onTermEnd(this.error ?? late);
    this.termBeganAt = undefined;
  }
}
