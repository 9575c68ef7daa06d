import { setMaxListeners } from "node:events";
import { setImmediate as nextTurn } from "node:timers/promises";
import { durationMs } from "@bufbuild/protobuf/wkt";
import { Attendance } from "./attendance.js";
import { CountersignError, isTransient, RefusedError, RetryableError, UnknownOutcomeError } from "./errors.js";
import type { CancelledOccurrence, Claimed } from "./gen/countersign/v1/store_pb.js";
import { Recovery } from "./recovery.js";
import type { Settings } from "./settings.js";
import { Settler } from "./settler.js";
import { Task, type TaskHost } from "./task.js";
import { backoffMs, Changes, now, sleep, toDuration } from "./time.js";

const mostJobs = 1_000; // of one claim, and of the outcomes that wait to be stored
const claimWaitMs = 10_000;
const claimSlackMs = 5_000; // after which a claim's connection counts as dead
const roomWaitMs = 10; // for which a busy worker waits until it has room for more than a few jobs
const lastCallMs = 200; // for which a claim stays open after a stop, since the server may just have leased jobs
const lastMomentMs = 1_000; // for handlers to return after a stop has aborted their signals
const lastTriesMs = 6_000; // for the last requests, which outlasts one that gets no reply
const logEveryMs = 10_000; // while the server is away

/**
 * One call of `Worker.run`. It sends one claim at a time, for as many jobs as it can begin, and gives each job a {@link Task}.
 *
 * - A claim is sent only during a term of the {@link Attendance}, and its jobs begin only in that term.
 * - A claim must not take over one of the run's own jobs, which would cost an attempt or repeat finished work. So it comes after
 *   the look for lost jobs, and after the renewal of each lease that may have ended or is half over. It waits for at most a
 *   third of a lease.
 * - Only handlers count against the concurrency. The next one does not wait for an outcome to be stored.
 */
export class Run implements TaskHost {
  readonly attendance: Attendance;
  readonly settler: Settler;
  readonly #recovery: Recovery;
  readonly #tasks = new Set<Task>();
  readonly #running = new Set<Task>(); // those whose handlers have not returned
  readonly #changes = new Changes();
  readonly #stopping = new AbortController();
  readonly #closing = new AbortController();
  #isHurried = false;
  #hasBegun = false;
  #isConnected = false;
  #claim: { controller: AbortController; cancelled: CancelledOccurrence[] } | undefined; // that is under way

  constructor(readonly settings: Settings) {
    setMaxListeners(0, this.#stopping.signal, this.#closing.signal); // each call adds one while it lasts
    this.settler = new Settler(settings, this.#closing.signal);
    this.#recovery = new Recovery(settings, this.#tasks);
    this.attendance = new Attendance(settings, {
      onChange: this.#changes.notify,
      onCancelled: (cancelled) => {
        this.#claim?.cancelled.push(cancelled); // its response can have the job
        for (const task of this.#running) if (isSameJob(task.job, cancelled)) task.cancel();
      },
      onTermEnd: (err) => {
        if (this.#running.size > 0) settings.log("warn", "the worker has lost its server, and stops its handlers", { err });
        for (const task of this.#running) task.abort("the worker has lost its server", { isExcused: true });
        this.#claim?.controller.abort();
      },
    });
  }

  get isStopping(): boolean {
    return this.#stopping.signal.aborted;
  }

  /** Claims no more. With `isHurried`, the handlers get no more time to finish. */
  stop(isHurried = false): void {
    this.#isHurried ||= isHurried;
    this.#stopping.abort();
    this.#changes.notify();
    const claim = this.#claim;
    if (claim) setTimeout(() => claim.controller.abort(), lastCallMs).unref();
  }

  onHandlerEnd(task: Task): void {
    this.#running.delete(task);
    this.#changes.notify();
  }

  async work(): Promise<void> {
    try {
      await this.#claimUntilStopped();
    } finally {
      this.stop();
      await Promise.all([this.#awaitHandlers(), this.#recovery.finish()]);
      await this.#changes.until(() => this.#tasks.size === this.#running.size, lastTriesMs);
      if (this.#running.size === 0) await this.#close();
      else void this.#closeAfterHandlers();
    }
    if (this.#running.size > 0) {
      const jobs = [...this.#running].map(({ job }) => `${job.trigger} ${job.idempotencyId}`);
      throw new CountersignError(`the worker has stopped, but these handlers ignore their signals: ${jobs.join(", ")}`, "overrun");
    }
  }

  async #claimUntilStopped(): Promise<void> {
    let failures = 0;
    let loggedAt = -Infinity;
    while (!this.isStopping) {
      try {
        await this.#step();
        failures = 0;
      } catch (err) {
        if (!isTransient(err)) throw err;
        if (!this.#stopping.signal.aborted && now() - loggedAt >= logEveryMs) {
          this.settings.log("warn", "the worker can't claim jobs, and keeps trying", { url: this.settings.connection.url, err });
          loggedAt = now();
        }
        await sleep(backoffMs(failures++, 1_000), this.#stopping.signal);
      }
    }
  }

  /** Does the first thing that a claim has to wait for, or else claims. */
  async #step(): Promise<void> {
    const { attendance } = this;
    const { signal } = this.#stopping;
    if (!this.#isConnected) return this.#connect();
    if (now() >= this.#recovery.dueAt) return this.#recovery.look(signal);
    if (attendance.error instanceof RefusedError) throw attendance.error;
    const isInterrupted = () => signal.aborted || attendance.error instanceof RefusedError;
    const untilLookMs = this.#recovery.dueAt - now();
    if (!attendance.permitsClaims) {
      if (await this.#changes.until(() => attendance.permitsClaims || isInterrupted(), Math.min(untilLookMs, 2_000))) return;
      throw attendance.error ?? new RetryableError("the stream has no message yet");
    }
    if (this.#room() <= 0) {
      await this.#changes.until(() => this.#room() > 0 || isInterrupted(), untilLookMs);
      return;
    }
    await this.#changes.until(() => this.#room() > this.settings.concurrency / 4, roomWaitMs);
    await nextTurn(); // handlers that end together make room together
    const termBeganAt = attendance.termBeganAt ?? 0;
    const atRisk = [...this.#tasks].filter(({ lease }) => lease.isAtRisk(termBeganAt));
    if (atRisk.length > 0) await Promise.all(atRisk.map(({ lease }) => lease.renew(signal)));
    else if (this.attendance.permitsClaims && !signal.aborted) await this.#claimJobs();
  }

  #room(): number {
    const { concurrency } = this.settings;
    return Math.min(concurrency - this.#running.size, concurrency + mostJobs - this.#tasks.size);
  }

  async #connect(): Promise<void> {
    const { connection, define, attend } = this.settings;
    const { caller, rights, capabilities } = await connection.call("readCapabilities", {}, { signal: this.#stopping.signal });
    if (define && rights.includes("work") && !rights.includes("define")) {
      const advice = "give it that right, or set define: false if another worker defines the job kinds";
      throw new RefusedError(`the caller ${caller} lacks the right define, without which a new job kind runs one job at a time: ${advice}`, "denied");
    }
    this.#isConnected = true;
    if (attend && capabilities.includes("attendance")) void this.attendance.keep(capabilities.includes("recovery"), this.#closing.signal);
    else this.attendance.skip();
  }

  async #claimJobs(): Promise<void> {
    const { connection, scope, worker, leaseMs, kinds, define } = this.settings;
    const defined = define ? [...kinds] : [];
    const limited = defined.flatMap(([name, { limits }]) => (limits ? [[name, { items: limits }] as const] : []));
    const waitMs = Math.max(Math.min(this.#recovery.dueAt - now(), claimWaitMs, leaseMs / 3), 1);
    const request = {
      scope, worker, triggers: [...kinds.keys()], max: Math.min(this.#room(), mostJobs),
      lease: toDuration(leaseMs),
      wait: toDuration(waitMs),
      definitions: Object.fromEntries(defined.map(([name, kind]) => [name, kind.definition])),
      limits: Object.fromEntries(limited),
      hasBegun: this.#hasBegun && limited.length > 0,
    };
    const { controller, cancelled } = (this.#claim = { controller: new AbortController(), cancelled: [] as CancelledOccurrence[] });
    const sentAt = now();
    try {
      const limits = { signal: controller.signal, timeoutMs: waitMs + claimSlackMs };
      const { jobs, waited } = await connection.call("claimOccurrences", request, limits);
      this.#hasBegun = true;
      const leasedAt = Math.min(sentAt + (waited ? durationMs(waited) : 0), now());
      const tasks = jobs.map((job) => new Task(this, job, leasedAt));
      for (const task of tasks) {
        this.#tasks.add(task);
        this.#running.add(task);
        if (cancelled.some((other) => isSameJob(task.job, other))) task.cancel();
        if (controller.signal.aborted) task.abort("the claim was abandoned");
      }
      for (const task of tasks) void this.#work(task);
      if (jobs.length === 0) await sleep(sentAt + 50 - now(), this.#stopping.signal); // a server that stops answers at once
    } catch (error) {
      if (error instanceof UnknownOutcomeError) this.#recovery.noteLostClaim();
      throw error;
    } finally {
      this.#claim = undefined;
    }
  }

  async #work(task: Task): Promise<void> {
    await task.work();
    this.#tasks.delete(task);
    this.#changes.notify();
  }

  async #awaitHandlers(): Promise<void> {
    await this.#changes.until(() => this.#running.size === 0 || this.#isHurried, this.settings.stopTimeoutMs);
    for (const task of this.#running) task.abort("the worker stops", { isExcused: true });
    await this.#changes.until(() => this.#running.size === 0, lastMomentMs);
  }

  /** The stream and the leases must outlast a handler that still runs, or another worker would get its job. */
  async #closeAfterHandlers(): Promise<void> {
    await this.#changes.until(() => this.#running.size === 0, Infinity);
    await this.#changes.until(() => this.#tasks.size === 0, lastTriesMs);
    await this.#close();
  }

  async #close(): Promise<void> {
    this.#closing.abort();
    await this.#changes.until(() => this.#tasks.size === 0, lastMomentMs); // they log what was not stored
    this.settings.connection.close();
  }
}

function isSameJob(job: Claimed, other: CancelledOccurrence): boolean {
  return job.id === other.id && job.scope?.namespace === other.scope?.namespace;
}
