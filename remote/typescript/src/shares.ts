import { UNLIMITED } from "./job.js";
import type { Settings } from "./settings.js";
import type { Task } from "./task.js";

const leastSlots = 32; // a smaller worker has none to spare
const mostSpare = 8;

/** Keeps a few slots of a worker from each kind without a limit, so that such a kind can't stop the others if its jobs hang. */
export class Shares {
  readonly #kinds: string[];
  readonly #unlimited: Set<string>;
  readonly #most: number;

  constructor({ kinds, concurrency }: Settings, readonly running: Set<Task>) {
    this.#kinds = [...kinds.keys()];
    const spare = concurrency >= leastSlots ? Math.min(kinds.size - 1, Math.floor(concurrency / 8), mostSpare) : 0;
    const unlimited = [...kinds].filter(([, { definition }]) => spare > 0 && [0, UNLIMITED].includes(definition.concurrency));
    this.#unlimited = new Set(unlimited.map(([name]) => name));
    this.#most = concurrency - spare;
  }

  /** How many of the free slots a claim for all kinds can fill. */
  room(free: number): number {
    if (this.#unlimited.size === 0) return free;
    const held = this.#held();
    return Math.min(free, ...[...this.#unlimited].map((kind) => this.#most - (held.get(kind) ?? 0)));
  }

  /** The kinds that can have a spare slot. */
  idleKinds(): string[] {
    const held = this.#held();
    return this.#kinds.filter((kind) => !held.has(kind));
  }

  #held(): Map<string, number> {
    const held = new Map<string, number>();
    for (const { job } of this.running) held.set(job.trigger, (held.get(job.trigger) ?? 0) + 1);
    return held;
  }
}
