import { setTimeout as timeout } from "node:timers/promises";
import { type Duration, durationFromMs } from "@bufbuild/protobuf/wkt";

/** Node runs a timer at once if it is longer than this. */
const longestTimerMs = 2 ** 31 - 1;

let wallOffset = Date.now() - performance.now();
let sleptMs = 0;

/** A monotonic time in milliseconds. It includes a sleep of the machine, which only the wall clock shows. */
export function now(): number {
  const monotonic = performance.now();
  const offset = Date.now() - monotonic;
  if (offset - wallOffset > 1_000) sleptMs += offset - wallOffset;
  wallOffset = offset;
  return monotonic + sleptMs;
}

/** `durationFromMs` can turn a fraction into nanoseconds that are no integer, and that can't be sent. */
export function toDuration(ms: number): Duration {
  return durationFromMs(Math.ceil(ms));
}

/** Waits for the time, or until the signal is aborted. It never rejects. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await timeout(Math.max(ms, 0), undefined, { signal }).catch(() => undefined);
}

/** The pause after so many failures in a row. It is random, so that the workers of a server don't come back together. */
export function backoffMs(failures: number, longestMs = 2_000): number {
  return Math.min(25 * 2 ** failures, longestMs) * (0.25 + 0.75 * Math.random());
}

/**
 * Calls a function at a time that can be moved, and that can be any distance away.
 *
 * After the event loop was blocked, Node runs the timers before it reads the sockets. A message that has arrived in time
 * must still be able to move the alarm, so the alarm rings only after the next read.
 */
export class Alarm {
  #at = Infinity;
  #timer: NodeJS.Timeout | undefined;

  constructor(private readonly ring: () => void) {}

  get at(): number {
    return this.#at;
  }

  /** Sets the time, by {@link now}. `Infinity` turns the alarm off. */
  set(at: number): void {
    this.#at = at;
    clearTimeout(this.#timer);
    if (at === Infinity) return;
    const delayMs = Math.min(Math.max(Math.ceil(at - now()), 1), longestTimerMs);
    this.#timer = setTimeout(() => setImmediate(this.#check, now()), delayMs);
  }

  readonly #check = (readUntil: number): void => {
    const isDue = this.#at <= readUntil;
    this.set(isDue ? Infinity : this.#at);
    if (isDue) this.ring();
  };
}

/** Lets code wait for a condition on state that others change. */
export class Changes {
  readonly #waiting = new Set<() => void>();

  readonly notify = (): void => {
    for (const wake of this.#waiting) wake();
  };

  /** Waits until the condition holds, or for at most `ms`. Returns whether it holds. */
  async until(condition: () => boolean, ms: number): Promise<boolean> {
    if (condition()) return true;
    return new Promise((resolve) => {
      const finish = () => {
        this.#waiting.delete(wake);
        alarm.set(Infinity);
        resolve(condition());
      };
      const wake = () => {
        if (condition()) finish();
      };
      const alarm = new Alarm(finish);
      alarm.set(now() + ms);
      this.#waiting.add(wake);
    });
  }
}
