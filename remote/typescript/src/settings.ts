import type { Connection } from "./connection.js";
import type { Kind } from "./kinds.js";
import type { Log } from "./log.js";

/** What all parts of one run of a worker share. The options have their defaults here. */
export interface Settings {
  readonly connection: Connection;
  readonly scope: { eventStore: string; namespace: string };
  /** The name under which the run claims. No other run has it. */
  readonly worker: string;
  /** The headers that tell operators where the worker runs. */
  readonly origin: Record<string, string>;
  readonly kinds: ReadonlyMap<string, Kind>;
  readonly concurrency: number;
  readonly leaseMs: number;
  readonly timeoutMs: number;
  readonly stopTimeoutMs: number;
  readonly define: boolean;
  readonly attend: boolean;
  readonly log: Log;
}
