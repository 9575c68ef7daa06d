import { setMaxListeners } from "node:events";
import { timestampDate } from "@bufbuild/protobuf/wkt";
import type { Attendance } from "./attendance.js";
import { runInJob } from "./context.js";
import { RefusedError } from "./errors.js";
import type { Claimed } from "./gen/countersign/v1/store_pb.js";
import { type Job, Never, NotYet } from "./job.js";
import { Lease } from "./lease.js";
import type { Log } from "./log.js";
import { decodePayload } from "./payload.js";
import type { Settings } from "./settings.js";
import type { Settler } from "./settler.js";
import { Alarm, now, sleep } from "./time.js";

const overtimeMs = 10_000; // for which a handler can ignore its signal before that is logged

/** What a task needs of its run. */
export interface TaskHost {
  readonly settings: Settings;
  readonly attendance: Attendance;
  readonly settler: Settler;
  readonly isStopping: boolean;
  onHandlerEnd(task: Task): void;
}

/**
 * One attempt at a claimed job, from the claim until its outcome is stored.
 *
 * - The lease is renewed all that time.
 * - Nothing can end a handler, so {@link abort} only asks it to. The job is not given back before the handler has returned.
 * - A handler that returns has done its work, whatever has happened meanwhile.
 * - An attempt does not count if the handler has not begun, or throws after the worker has stopped it for reasons of its own.
 */
export class Task {
  readonly lease: Lease;
  #state: "claimed" | "running" | "returned" = "claimed";
  #isExcused = false;
  #isCancelled = false;
  readonly #controller = new AbortController();
  readonly #timeout = new Alarm(() => {
    if (this.#controller.signal.aborted) this.#log("error", "a handler ignores its signal, and keeps its job until it returns", {});
    else this.abort("the job's timeout has passed", { name: "TimeoutError" });
  });

  constructor(
    private readonly host: TaskHost,
    readonly job: Claimed,
    leasedAt: number,
  ) {
    this.lease = new Lease(host.settings, job.lease, leasedAt, (reason, err) => {
      if (this.#state === "returned") return; // its own settlement may have ended the lease
      this.#log("warn", reason, { err });
      this.abort(reason);
    });
  }

  /** Tells the handler to stop. Only the first reason counts. */
  abort(reason: string, { name = "AbortError", isExcused = false } = {}): void {
    if (this.#state === "returned" || this.#controller.signal.aborted) return;
    this.#isExcused = isExcused;
    if (this.#state === "running") this.#timeout.set(now() + overtimeMs);
    this.#controller.abort(new DOMException(reason, name));
  }

  cancel(): void {
    if (this.#isCancelled) return;
    this.#isCancelled = true;
    this.#log("warn", "a running job was cancelled", {});
    this.abort("the job was cancelled");
  }

  /** Calls the handler and stores the outcome. It never rejects. */
  async work(): Promise<void> {
    const outcome = await this.#handle();
    this.#state = "returned";
    this.#timeout.set(Infinity);
    this.host.onHandlerEnd(this);
    try {
      await this.#settle(outcome);
    } catch (err) {
      if (!(err instanceof RefusedError)) this.#log("error", "the worker has stopped before an outcome was stored", { err });
      else if (!this.#isCancelled) this.#log("warn", "the outcome of an attempt does not count", { err });
    }
    this.lease.close();
  }

  async #handle(): Promise<Outcome> {
    const { host } = this;
    const { signal } = this.#controller;
    const kind = host.settings.kinds.get(this.job.trigger);
    const isCalledOff = () => signal.aborted || host.isStopping;
    // Another handler may have blocked the event loop since the claim. The lease and the stream soon recover, or abort the task.
    while (!isCalledOff() && !(this.lease.isFresh && host.attendance.isTrusted)) await sleep(10);
    if (!kind || isCalledOff()) return "not begun";
    this.#state = "running";
    this.#timeout.set(now() + (kind.timeoutMs ?? host.settings.timeoutMs));
    setMaxListeners(0, signal); // a handler may pass it to any number of calls
    try {
      await runInJob(this.job, () => kind.handler(toJob(this.job), { signal }));
      return "done";
    } catch (error) {
      return { error };
    }
  }

  async #settle(outcome: Outcome): Promise<unknown> {
    const { settler } = this.host;
    const { lease, trigger } = this.job;
    if (outcome === "not begun" || this.#isCancelled) return settler.release(lease); // which frees a cancelled job's order key
    if (outcome === "done") return settler.complete(lease);
    const { error } = outcome;
    if (error instanceof NotYet) return settler.postpone(lease, trigger, error, this.#log);
    if (this.#isExcused && !(error instanceof Never)) return settler.release(lease);
    this.#log("warn", "an attempt has failed", { err: error });
    return settler.fail(lease, error, this.#log);
  }

  readonly #log: Log = (level, message, fields) => {
    const { id, trigger, idempotencyId, attempt } = this.job;
    this.host.settings.log(level, message, { job: id, kind: trigger, idempotencyId, attempt, ...fields });
  };
}

type Outcome = "not begun" | "done" | { error: unknown };

function toJob({ payload, id, globalId, idempotencyId, trigger, attempt, scope, orderKey, limitKey, recordedAt }: Claimed): Job {
  return {
    id, globalId, idempotencyId, attempt, orderKey, limitKey,
    payload: decodePayload(payload),
    kind: trigger,
    tenant: scope?.namespace ?? "",
    eventStore: scope?.eventStore ?? "",
    recordedAt: recordedAt ? timestampDate(recordedAt) : new Date(0),
  };
}
