import type { Settings } from "./settings.js";
import type { Task } from "./task.js";
import { now } from "./time.js";

const minSlots = 32; // a smaller worker has none to spare
const maxSpare = 8;
const maxKept = 3; // of the spare slots, for the kinds that run no job
const minPauseMs = 25;
const pauseMs = 400;
const largeClaim = 3 << 19; // half of the bytes that a server returns at a time

/**
 * Keeps one kind's backlog from stopping the other kinds of a worker.
 *
 * An ordinary claim takes the jobs of all kinds in the order of their recording. While such claims are behind, the
 * worker claims the kinds that they don't serve into spare slots. occurrence/slots.go has the steps and invariants.
 */
export class Shares {
  readonly #kinds: string[];
  readonly #concurrency: number;
  readonly #reserved: number;
  /** The tasks of spare claims. */
  readonly #spare = new Set<Task>();
  /** When the next spare claim is due. It is infinite unless the worker is behind. */
  #dueAt = Infinity;
  /** When a spare claim has last got a job. */
  #foundAt = -Infinity;
  /** Until when spare claims pause while ordinary slots are free. */
  #restsUntil = 0;
  /** The kinds of the last claim, if that was an ordinary one and has left due jobs. */
  #served = new Set<string>();
  /** The kinds of which spare claims have left due jobs. */
  #passed = new Set<string>();

  constructor({ kinds, concurrency }: Settings, readonly running: Set<Task>, readonly unsettled: Set<Task>) {
    this.#kinds = [...kinds.keys()];
    this.#concurrency = concurrency;
    const wanted = Math.max(kinds.size - 1, Math.floor(concurrency / 25));
    this.#reserved = kinds.size > 1 && concurrency >= minSlots ? Math.min(wanted, Math.floor(concurrency / 8), maxSpare) : 0;
  }

  /** How many of the free slots an ordinary claim can fill. */
  room(free: number): number {
    return free - Math.max(this.#reserved - this.#runningSpare(), 0);
  }

  /** How long the worker can wait before it must call {@link planSpareClaim} again, if nothing changes. */
  waitMs(): number {
    if (this.#reserved === 0) return Infinity;
    return this.#dueAt > now() ? Math.min(this.#dueAt - now(), pauseMs) : pauseMs;
  }

  /** The kinds and the size of the spare claim that is due, if there is one. It can be without kinds. */
  planSpareClaim(free: number): { kinds: string[]; max: number } | undefined {
    if (this.#reserved === 0) return undefined;
    const isFull = this.room(free) <= 0;
    if (isFull) this.#fallBehind();
    if (this.#passed.size === 0) this.#forgetEnded();
    const room = Math.min(maxSpare - this.#runningSpare(), free);
    const isOrdinaryNext = !isFull && (this.#served.size === 0 || now() < this.#restsUntil);
    if (now() < this.#dueAt || isOrdinaryNext || room <= 0) return undefined;
    const held = new Map<string, number>();
    for (const { job } of this.running) held.set(job.trigger, (held.get(job.trigger) ?? 0) + 1);
    const kinds = this.#kinds.filter((kind) => !this.#served.has(kind) && 2 * (held.get(kind) ?? 0) <= this.#concurrency);
    const size = room - Math.min(kinds.filter((kind) => !held.has(kind)).length, maxKept);
    const fitting = kinds.filter((kind) => !this.#passed.has(kind) && (size > 0 || (held.get(kind) ?? 0) < room));
    return { kinds: fitting, max: Math.max(size, 1) };
  }

  afterOrdinaryClaim(asked: number, tasks: Task[]): void {
    this.#served = new Set(kindsLeft(asked, tasks));
    if (this.#served.size > 0) this.#fallBehind();
    else if (now() > this.#dueAt + pauseMs) {
      this.#dueAt = Infinity;
      this.#passed.clear();
    }
  }

  afterSpareClaim(asked: number, tasks: Task[], tookMs: number): void {
    const left = kindsLeft(asked, tasks);
    for (const task of tasks) this.#spare.add(task);
    this.#served.clear();
    this.#passed = new Set(left.length > 0 ? [...this.#passed, ...left] : []);
    if (tasks.length > 0) this.#foundAt = now();
    // No reply tells when a rate limit allows the next job, so the pauses are short after a claim that has found one.
    this.#dueAt = now() + (left.length > 0 ? 0 : Math.min(Math.max((now() - this.#foundAt) / 2, minPauseMs), pauseMs));
    this.#restsUntil = now() + 3 * tookMs;
  }

  #fallBehind(): void {
    this.#dueAt = Math.min(this.#dueAt, now() + pauseMs);
  }

  /** Drops the spare tasks that have ended, each of which makes a spare claim due. */
  #forgetEnded(): void {
    for (const task of this.#spare) {
      if (this.unsettled.has(task)) continue;
      this.#spare.delete(task);
      if (this.#dueAt < Infinity) this.#dueAt = now();
    }
  }

  #runningSpare(): number {
    return [...this.#spare].filter((task) => this.running.has(task)).length;
  }
}

/** The kinds of a claim's jobs if it may have left others that are due, and otherwise none. */
function kindsLeft(asked: number, tasks: Task[]): string[] {
  const isCut = tasks.length >= asked || tasks.reduce((size, { job }) => size + job.payload.length, 0) >= largeClaim;
  return isCut ? tasks.map(({ job }) => job.trigger) : [];
}
