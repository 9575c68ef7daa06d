import { setMaxListeners } from "node:events";
import { repeat, type Reply } from "./connection.js";
import { isTransient } from "./errors.js";
import type { Settings } from "./settings.js";
import type { Task } from "./task.js";
import { now } from "./time.js";

const doubtMs = 90_000; // for which a claim can still lease jobs after its caller has got an error

/** What a {@link Recovery} needs of its run. */
interface ClaimingRun {
  readonly settings: Settings;
  readonly tasks: ReadonlySet<Task>;
}

/**
 * Gives back the jobs that a claim with an unknown outcome has leased. Each would otherwise wait for its lease, and lose an attempt.
 * The lost claim can still be on its way, so the looks go on for a while, with growing pauses.
 */
export class Recovery {
  /** When the next look is due. It is infinite if no claim is in doubt. */
  dueAt = Infinity;
  #until = 0;
  #pauseMs = 0;

  constructor(private readonly run: ClaimingRun) {}

  noteLostClaim(): void {
    this.dueAt = now();
    this.#until = now() + doubtMs;
    this.#pauseMs = 100;
  }

  /** Call it only between two claims, or it could release a job that is on its way to a handler. After an error, it stays due. */
  async look(signal: AbortSignal, stoppedProcess = ""): Promise<void> {
    const { connection, leaseMs } = this.run.settings;
    const known = new Set([...this.run.tasks].map(({ job }) => `${job.id}/${job.epoch}`));
    const isLast = now() >= this.#until;
    const listed = await this.#listLeases(signal, stoppedProcess).catch(ignoreRefusal);
    const lost = listed?.jobs.filter(({ id, epoch }) => !known.has(`${id}/${epoch}`)) ?? [];
    await Promise.all(lost.map(({ lease }) => connection.call("releaseOccurrence", { lease }, { signal }).catch(ignoreRefusal)));
    this.dueAt = isLast || !listed ? Infinity : now() + this.#pauseMs;
    this.#pauseMs = Math.min(2 * this.#pauseMs, leaseMs / 3, 10_000);
  }

  /**
   * The last look of a worker that claims no more. It announces the stop, so that a claim which is still open takes no
   * job later. An idle worker should not wait long for a server that is away.
   */
  async finish(): Promise<void> {
    if (this.dueAt === Infinity) return;
    const signal = AbortSignal.timeout(3_000);
    setMaxListeners(0, signal);
    await repeat(() => this.look(signal, this.run.settings.process), signal).catch((err: unknown) => {
      this.run.settings.log("warn", "if a lost claim has leased jobs, they wait until their leases end", { err });
    });
  }

  #listLeases(signal: AbortSignal, stoppedProcess: string): Promise<Reply<"listLeases">> {
    const { connection, scope, worker } = this.run.settings;
    return connection.call("listLeases", { scope, worker, stoppedProcess }, { signal });
  }
}

/** A refusal means that the server can't list leases, or that the job was taken over or cancelled. */
function ignoreRefusal(error: unknown): undefined {
  if (isTransient(error)) throw error;
  return undefined;
}
