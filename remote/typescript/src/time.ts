import { setTimeout as timeout } from "node:timers/promises";
import { durationFromMs } from "@bufbuild/protobuf/wkt";

/** Node runs a timer at once if it is longer than this. */
const longestTimerMs = 2 ** 31 - 1;

/** A monotonic time in milliseconds. */
export const now = () => performance.now();

/** `durationFromMs` can turn a fraction into nanoseconds that are no integer, and that can't be sent. */
export const toDuration = (ms: number) => durationFromMs(Math.ceil(ms));

/** Waits for the time, or until the signal is aborted. It never rejects. */
export const sleep = (ms: number, signal?: AbortSignal) => timeout(Math.max(ms, 0), undefined, { signal }).catch(() => undefined);

/** The pause after so many failures in a row. It is random, so that the workers of a server don't come back together. */
export const backoffMs = (failures: number, longestMs = 1_000) => Math.min(25 * 2 ** failures, longestMs) * (0.25 + 0.75 * Math.random());

/**
 * Calls a function at a time that can be moved, and that can be any distance away.
 *
 * After the event loop was blocked, Node runs the timers before it reads the sockets. A message that has arrived in time
 * must still be able to move the alarm, so the alarm rings only after the next read.
 */
export class Alarm {
  /** By {@link now}. It is infinite while the alarm is off. Only {@link set} may change it. */
  at = Infinity;
  #timer: NodeJS.Timeout | undefined;

  constructor(private readonly ring: () => void) {}

  set(at: number): void {
    this.at = at;
    clearTimeout(this.#timer);
    const delayMs = Math.min(Math.max(Math.ceil(at - now()), 1), longestTimerMs);
    if (at !== Infinity) this.#timer = setTimeout(() => setImmediate(this.#check, now()), delayMs);
  }

  readonly #check = (readUntil: number): void => {
    const isDue = this.at <= readUntil;
    this.set(isDue ? Infinity : this.at);
    if (isDue) this.ring();
  };
}

/** Lets one function at a time wait for a condition on state that others change. */
export class Changes {
  /** Call it after each change. */
  notify: () => void = () => undefined;

  /** Waits until the condition holds, or for at most `ms`. Returns whether it holds. */
  async until(condition: () => boolean, ms: number): Promise<boolean> {
    let isOver = false;
    const alarm = new Alarm(() => {
      isOver = true;
      this.notify();
    });
    const isDone = () => isOver || condition();
    alarm.set(now() + ms);
    while (!isDone()) await new Promise<void>((resolve) => (this.notify = resolve));
    alarm.set(Infinity);
    return condition();
  }
}
