import { setMaxListeners } from "node:events";
import { setImmediate as nextTurn } from "node:timers/promises";
import { durationMs } from "@bufbuild/protobuf/wkt";
import { Attendance } from "./attendance.js";
import { CountersignError, isTransient, RefusedError, RetryableError, UnknownOutcomeError } from "./errors.js";
import type { CancelledOccurrence } from "./gen/countersign/v1/store_pb.js";
import { Recovery } from "./recovery.js";
import { storeSchedules } from "./schedules.js";
import type { Settings } from "./settings.js";
import { Settler } from "./settler.js";
import { Shares } from "./shares.js";
import { Task } from "./task.js";
import { backoffMs, Changes, now, sleep, toDuration } from "./time.js";

const mostJobs = 1_000; // of one claim, and of the outcomes that wait to be stored
const claimWaitMs = 10_000;
const unmarkedMs = 60_000; // for which claims are not marked as attended after a server has turned the mark down
const patienceMs = 6_000; // for a stream, and for the last outcomes; it outlasts one request that gets no reply

/**
 * One call of `Worker.run`. It sends one claim at a time, for as many jobs as it can begin, and gives each job a {@link Task}.
 *
 * - A claim is sent only during a term of the {@link Attendance}, and its jobs begin only in that term.
 * - A claim must not take over one of the run's own jobs, which would cost an attempt or repeat finished work. So it comes after
 *   the look for lost jobs, and after the renewal of each lease that may have ended or is half over. It waits for at most a
 *   third of a lease.
 * - A proxy can keep a claim open after the worker has exited. So claims are marked as attended, and the last look of
 *   the {@link Recovery} announces the stop. No server then gives such a claim a job.
 * - Only handlers count against the concurrency. The next one does not wait for an outcome to be stored.
 */
export class Run {
  readonly tasks = new Set<Task>();
  /** The tasks whose handlers have neither returned nor been given up. */
  readonly running = new Set<Task>();
  /** When each limit was last logged as throttled. */
  readonly throttleLoggedAt = new Map<string, number>();
  readonly changes = new Changes();
  readonly attendance = new Attendance(this);
  readonly settler: Settler;
  readonly #recovery = new Recovery(this);
  readonly #closing = new AbortController();
  readonly #shares: Shares;
  #isConnected = false;
  #hasBegun = false;
  #unmarkedUntil = 0;
  #claim = new AbortController();
  /** Since the last claim was sent, whose response can still have these jobs. */
  #cancelled: CancelledOccurrence[] = [];

  constructor(readonly settings: Settings, readonly stopping: AbortSignal) {
    setMaxListeners(0, stopping, this.#closing.signal); // each call adds one while it lasts
    this.#shares = new Shares(settings, this.running, this.tasks);
    this.settler = new Settler(settings.connection, this.#closing.signal);
    stopping.addEventListener("abort", () => {
      this.changes.notify();
      setTimeout(() => this.#claim.abort(), 200).unref(); // the server may just have leased jobs
    });
  }

  onCancelled(job: CancelledOccurrence): void {
    this.#cancelled.push(job);
    const task = [...this.running].findLast((task) => task.job.id === job.id && task.job.scope?.namespace === job.scope?.namespace);
    task?.abort("cancellation", "the job was cancelled");
  }

  onTermEnd(err: CountersignError): void {
    if (this.running.size > 0) this.settings.log("warn", "the worker has lost its server, and stops its handlers", { err });
    for (const task of this.running) task.abort("stop", "the worker has lost its server");
    this.#claim.abort();
  }

  async work(): Promise<void> {
    try {
      await this.#claimUntilStopped();
    } finally {
      await Promise.all([this.#stopHandlers(), this.#recovery.finish()]);
      const closed = this.#close();
      if (this.running.size === 0) await closed;
    }
    const stuck = [...this.running].map(({ job }) => `${job.trigger} ${job.idempotencyId}`).join(", ");
    const advice = "If the process ends now, each loses an attempt. To give handlers more time, raise the worker's stopTimeoutMs.";
    if (stuck) throw new CountersignError(`the worker has stopped, but these handlers ignore their signals: ${stuck}. ${advice}`, "overrun");
  }

  async #claimUntilStopped(): Promise<void> {
    const isStopping = () => this.stopping.aborted;
    for (let failures = 0; !isStopping(); ) {
      try {
        await this.#step();
        failures = 0;
      } catch (err) {
        if (!isTransient(err)) throw err;
        if (failures % 10 === 0 && !isStopping()) this.settings.log("warn", "the worker can't claim jobs, and keeps trying", { err });
        await sleep(backoffMs(failures++), this.stopping);
      }
    }
  }

  /** Does the first thing that a claim has to wait for, or else claims. */
  async #step(): Promise<void> {
    const { attendance, stopping } = this;
    const { concurrency } = this.settings;
    const free = () => Math.min(concurrency - this.running.size, concurrency + mostJobs - this.tasks.size, mostJobs);
    const room = () => this.#shares.room(free());
    const canClaim = () => room() > 0 || this.#shares.planSpareClaim(free()) !== undefined;
    const isAttended = () => attendance.isTrusted && !attendance.error;
    const isOver = () => stopping.aborted || attendance.error instanceof RefusedError;
    if (!this.#isConnected) return this.#connect();
    if (now() >= this.#recovery.dueAt) return this.#recovery.look(stopping);
    const spareInMs = isAttended() ? this.#shares.waitMs() : Infinity;
    await this.changes.until(() => isOver() || (isAttended() && canClaim()), Math.min(this.#recovery.dueAt - now(), spareInMs, patienceMs));
    await nextTurn(); // handlers that end together make room together
    if (!isAttended() && !stopping.aborted) throw attendance.error ?? new RetryableError("the stream has no message yet");
    if (isOver() || !canClaim() || now() >= this.#recovery.dueAt) return;
    const atRisk = [...this.tasks].filter(({ lease }) => lease.isAtRisk(attendance.termBeganAt ?? 0));
    if (atRisk.length > 0) await Promise.all(atRisk.map(({ lease }) => lease.renew(stopping)));
    else await this.#claimNext(free());
  }

  /** A spare claim comes first if one is due. It does not wait for a job, because an ordinary claim may soon have room. */
  async #claimNext(free: number): Promise<void> {
    const spare = this.#shares.planSpareClaim(free);
    if (!spare) {
      const max = this.#shares.room(free);
      if (max > 0) this.#shares.afterOrdinaryClaim(max, await this.#claimJobs(max, [...this.settings.kinds.keys()], claimWaitMs));
      return;
    }
    const sentAt = now();
    const tasks = spare.kinds.length > 0 ? await this.#claimJobs(spare.max, spare.kinds, 1) : [];
    this.#shares.afterSpareClaim(spare.max, tasks, now() - sentAt);
  }

  async #connect(): Promise<void> {
    const { connection, define, attend } = this.settings;
    const { caller, rights } = await connection.call("readCapabilities", {}, { signal: this.stopping });
    if (define && rights.includes("work") && !rights.includes("define")) {
      throw new RefusedError(`${caller} lacks the right define: grant it, or set define: false if another worker defines the kinds`, "denied");
    }
    await storeSchedules(this.settings, this.stopping);
    this.#isConnected = true;
    if (attend) void this.attendance.keep(this.#closing.signal);
    else this.attendance.termBeganAt = now();
  }

  /** Returns the tasks that it has begun. */
  async #claimJobs(max: number, triggers: string[], longestWaitMs: number): Promise<Task[]> {
    const { connection, scope, worker, leaseMs, kinds, define } = this.settings;
    const defined = define ? [...kinds] : [];
    const definitions = Object.fromEntries(defined.map(([name, kind]) => [name, kind.definition]));
    const limits = Object.fromEntries(defined.flatMap(([name, { limits: items }]) => (items ? [[name, { items }]] : [])));
    const waitMs = Math.max(Math.min(this.#recovery.dueAt - now(), longestWaitMs, leaseMs / 3), 1);
    const what = { scope, triggers, definitions, limits, hasBegun: this.#hasBegun };
    const process = now() < this.#unmarkedUntil ? "" : this.settings.process;
    const request = { ...what, worker, process, max, lease: toDuration(leaseMs), wait: toDuration(waitMs) };
    this.#claim = new AbortController();
    this.#cancelled = [];
    const { signal } = this.#claim;
    const sentAt = now();
    const reply = await connection.call("claimOccurrences", request, { signal, timeoutMs: waitMs + 5_000 }).catch((error: unknown) => {
      if (error instanceof UnknownOutcomeError) this.#recovery.noteLostClaim();
      throw error;
    });
    // The store has lost the worker's row, as after a restore, which must not stall a live worker.
    if (reply.unattended) {
      this.#unmarkedUntil = now() + unmarkedMs;
      return [];
    }
    this.#hasBegun = true;
    const leasedAt = Math.min(sentAt + (reply.waited ? durationMs(reply.waited) : 0), now());
    const tasks = reply.jobs.map((job) => new Task(this, job, leasedAt));
    for (const task of tasks) {
      this.tasks.add(task);
      this.running.add(task);
      if (signal.aborted) task.abort("stop", "the claim was abandoned");
    }
    for (const job of this.#cancelled.splice(0)) this.onCancelled(job);
    for (const task of tasks) void task.work();
    // A server that stops answers at once.
    if (tasks.length === 0) await sleep(sentAt + Math.min(longestWaitMs, 50) - now(), this.stopping);
    return tasks;
  }

  async #stopHandlers(): Promise<void> {
    await this.changes.until(() => this.running.size === 0, this.settings.stopTimeoutMs);
    for (const task of this.running) task.abort("stop", "the worker stops");
    await this.changes.until(() => this.running.size === 0, 1_000);
    if (this.running.size > 0) await this.changes.until(() => this.tasks.size === this.running.size, patienceMs);
  }

  /** The stream and the leases must outlast a handler that still runs, or another worker would get its job. */
  async #close(): Promise<void> {
    await this.changes.until(() => this.running.size === 0, Infinity);
    await this.changes.until(() => this.tasks.size === 0, patienceMs);
    this.#closing.abort();
    this.settings.connection.sockets.close();
    await this.changes.until(() => this.tasks.size === 0, patienceMs); // they log what was not stored
  }
}
