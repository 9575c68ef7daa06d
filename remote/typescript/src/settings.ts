import type { Connection } from "./connection.js";
import type { Around } from "./job.js";
import type { Kind } from "./kind.js";
import type { Log } from "./log.js";

/** A worker's options with their defaults, and what it derives from them for one run. */
export interface Settings extends Record<"concurrency" | "leaseMs" | "stopTimeoutMs", number>, Record<"define" | "attend", boolean> {
  /** Is undefined unless the program has set it. */
  timeoutMs: number | undefined;
  connection: Connection;
  scope: { eventStore: string; namespace: string };
  /** The name under which the run claims. No other run has it. */
  worker: string;
  /**
   * Names the run in its streams, its claims and the announcement of its stop. It is empty if the run opens no streams.
   */
  process: string;
  /** The headers that tell operators where the worker runs. */
  origin: Record<string, string>;
  kinds: ReadonlyMap<string, Kind>;
  around: Around | undefined;
  log: Log;
}
