import { setMaxListeners } from "node:events";
import { types } from "node:util";
import { runInJob } from "./context.js";
import type { Claimed } from "./gen/countersign/v1/store_pb.js";
import { type Job, Never, NotYet } from "./job.js";
import { Lease } from "./lease.js";
import { decodePayload } from "./payload.js";
import type { Run, Settings } from "./run.js";
import { Alarm, now, sleep } from "./time.js";

const overtimeMs = 10_000; // for which a handler can ignore its signal before that is logged

/** Why a handler is told to stop. After `stop`, the job is not to blame for an error. */
type Cause = "timeout" | "lease" | "cancellation" | "stop";

type Outcome = "not begun" | "done" | { error: unknown };

/**
 * One attempt at a claimed job, from the claim until its outcome is stored.
 *
 * - The lease is renewed all that time.
 * - Nothing can end a handler, so {@link abort} only asks it to. The job is not given back before the handler has returned.
 * - A handler that returns has done its work, whatever has happened meanwhile, unless it has seen `signal.aborted` to be true.
 * - An attempt does not count if the handler has not begun, or throws after the worker has stopped it for reasons of its own.
 */
export class Task {
  readonly lease: Lease;
  #cause: Cause | undefined;
  readonly #controller = new AbortController();
  readonly #timeout = new Alarm(() => {
    if (this.#cause) this.#log("error", "a handler ignores its signal, and keeps its job until it returns", {});
    else this.abort("timeout", "the job's timeout has passed");
  });

  constructor(private readonly run: Run, readonly job: Claimed, leasedAt: number) {
    this.lease = new Lease(run.settings, job.lease, (reason, err) => {
      if (!run.running.has(this)) return; // its own settlement may have ended the lease
      this.#log("warn", reason, { err });
      this.abort("lease", reason);
    });
    this.lease.confirm(leasedAt);
  }

  /** Tells a handler that has not returned to stop. Only the first cause counts. */
  abort(cause: Cause, message: string): void {
    if (this.#cause) return;
    this.#cause = cause;
    this.#timeout.set(now() + overtimeMs);
    this.#controller.abort(new DOMException(message, cause === "timeout" ? "TimeoutError" : "AbortError"));
  }

  /** Calls the handler and stores the outcome. It never rejects. */
  async work(): Promise<void> {
    const outcome = await this.#handle();
    this.#timeout.set(Infinity);
    this.run.running.delete(this);
    this.run.changes.notify();
    try {
      if ((await this.#settle(outcome)) === "quarantined") this.#log("error", "a job is quarantined", {});
    } catch (err) {
      this.#log("warn", this.#cause === "cancellation" ? "a running job was cancelled" : "the outcome of an attempt does not count", { err });
    }
    this.lease.close();
    this.run.tasks.delete(this);
    this.run.changes.notify();
  }

  async #handle(): Promise<Outcome> {
    const { settings, attendance, stopping } = this.run;
    const { signal } = this.#controller;
    const kind = settings.kinds.get(this.job.trigger);
    const isCalledOff = () => signal.aborted || stopping.aborted;
    // Another handler may have blocked the event loop since the claim. The lease and the stream soon recover, or abort the task.
    while (!isCalledOff() && !(this.lease.isFresh && attendance.isTrusted)) await sleep(10);
    if (!kind || isCalledOff()) return "not begun";
    this.#timeout.set(now() + (kind.timeoutMs ?? settings.timeoutMs));
    setMaxListeners(0, signal); // a handler may pass it to any number of calls
    const hasSeenAbort = watchAborted(signal);
    try {
      const result = await runInJob(this.job, () => kind.handler(toJob(this.job), { signal }));
      if (hasSeenAbort() && !(result instanceof Error)) throw signal.reason;
      if (types.isGeneratorObject(result)) throw new TypeError("the handler has returned a generator, whose code has not run");
      return result instanceof Never || result instanceof NotYet ? { error: result } : "done"; // Go's handlers return these
    } catch (error) {
      return { error };
    }
  }

  async #settle(outcome: Outcome): Promise<string> {
    const { settler } = this.run;
    const { lease } = this.job;
    if (outcome === "not begun" || this.#cause === "cancellation") return settler.release(lease); // which frees its order key
    if (outcome === "done") return settler.complete(lease);
    const { error } = outcome;
    if (error instanceof NotYet) return settler.postpone(lease, error);
    if (this.#cause === "stop" && !(error instanceof Never)) return settler.release(lease);
    this.#log("warn", "an attempt has failed", { err: error });
    return settler.fail(lease, error);
  }

  readonly #log: Settings["log"] = (level, message, fields) => {
    const { id, trigger, idempotencyId, attempt } = this.job;
    this.run.settings.log(level, message, { job: id, kind: trigger, idempotencyId, attempt, ...fields });
  };
}

/** A loop such as `while (!signal.aborted)` returns with half of its work undone, and nothing else tells that from its normal end. */
function watchAborted(signal: AbortSignal): () => boolean {
  let isSeen = false;
  Object.defineProperty(signal, "aborted", { get: () => (isSeen = Reflect.get(AbortSignal.prototype, "aborted", signal)) });
  return () => isSeen;
}

function toJob({ payload, id, globalId, idempotencyId, trigger, attempt, scope, orderKey, limitKey }: Claimed): Job {
  const tenant = scope?.namespace ?? "";
  return { payload: decodePayload(payload), id, globalId, idempotencyId, kind: trigger, attempt, tenant, orderKey, limitKey };
}
