import { randomBytes, randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { basename } from "node:path";
import { abortSignal, check, checkOptions, flag, func, integer, milliseconds, name, object } from "./check.js";
import { Connection, type ConnectionOptions, connectionRules } from "./connection.js";
import { currentJob } from "./context.js";
import { malformed } from "./errors.js";
import type { Around, Handler, JobOptions } from "./job.js";
import { defineKind, type Kind } from "./kind.js";
import { type Logger, logTo } from "./log.js";
import { Run } from "./run.js";
import type { Settings } from "./settings.js";
import { stopAtSignal } from "./signals.js";

export interface WorkerOptions extends ConnectionOptions {
  /**
   * How many handlers this worker runs at the same time. The default is 32.
   */
  concurrency?: number | undefined;
  /**
   * How long others wait for the jobs of a worker that has vanished, or is frozen without `http2`. The default is a
   * minute.
   */
  leaseMs?: number | undefined;
  /**
   * When the signal of a handler is aborted. The default is five minutes. If you set it, the attempt of a handler that ignores its
   * signal fails ten seconds later.
   */
  timeoutMs?: number | undefined;
  /** How long handlers can go on after a stop, before their signals are aborted. The default is ten seconds. */
  stopTimeoutMs?: number | undefined;
  /** Works the queues of all tenants, instead of that of `tenant`. */
  allTenants?: boolean | undefined;
  /** `false` leaves the stored options of the job kinds as they are, so that the token needs only the right `work`. */
  define?: boolean | undefined;
  /** `false` opens no stream, for a proxy that holds streams back. The jobs of a killed worker then wait for their leases. */
  attend?: boolean | undefined;
  /** Runs around every handler, as for error reports, tracing or a tenant's context. */
  around?: Around | undefined;
  /** The default is `console`. */
  logger?: Logger | undefined;
}

const timeRules = { leaseMs: milliseconds(100, 600_000), timeoutMs: milliseconds(1), stopTimeoutMs: milliseconds(0) };
const flagRules = { allTenants: flag, define: flag, attend: flag };
const workerRules = { ...connectionRules, ...timeRules, ...flagRules, concurrency: integer(1), around: func, logger: object };

/** Claims jobs, and calls their handlers. */
export class Worker {
  readonly #options: WorkerOptions;
  readonly #kinds = new Map<string, Kind>();
  #stopping = new AbortController();
  #work: Promise<void> | undefined;

  constructor(options: WorkerOptions) {
    checkOptions(options, workerRules);
    if (options.logger) for (const level of ["warn", "error"] as const) check(`logger.${level}`, options.logger[level], func);
    if (options.allTenants && options.tenant) throw malformed("a worker can have tenant or allTenants, but not both");
    new Connection(options); // refuses a bad url or token here, and connects to nothing
    this.#options = { ...options };
  }

  /** Sets the handler of a job kind. Call it before {@link run}. */
  job<Payload = unknown>(kind: string, handler: Handler<Payload>, options: JobOptions = {}): this {
    check("the kind", kind, name);
    if (this.#work) throw malformed(`the handler of ${kind} comes too late: set it before run()`);
    if (this.#kinds.has(kind)) throw malformed(`the kind ${kind} has two handlers`);
    const isStored = options.attempts ?? options.concurrency ?? options.rateLimit ?? options.limits ?? options.schedule;
    if (isStored !== undefined && this.#options.define === false) {
      throw malformed(`with define: false, the kind ${kind} can have no option but timeoutMs and retryDelayMs`);
    }
    this.#kinds.set(kind, defineKind(handler as Handler, options));
    return this;
  }

  /**
   * Works until SIGTERM, SIGINT or {@link stop}. With a `signal`, that stops it instead, and the signals of the process are yours.
   * It waits while the server is away, and rejects if the server refuses the worker, or a handler outlasts the stop.
   */
  async run(options: { signal?: AbortSignal | undefined } = {}): Promise<void> {
    checkOptions(options, { signal: abortSignal });
    if (this.#work) throw malformed("the worker is running already");
    if (this.#kinds.size === 0) throw malformed("the worker has no handler: call job() before run()");
    if (options.signal?.aborted) return;
    const stopping = new AbortController();
    const stop = () => stopping.abort();
    options.signal?.addEventListener("abort", stop);
    const stopListening = options.signal ? undefined : stopAtSignal(stop);
    this.#stopping = stopping;
    this.#work = new Run(this.#settings(), stopping.signal).work();
    await this.#work.finally(async () => {
      this.#work = undefined;
      options.signal?.removeEventListener("abort", stop);
      await stopListening?.();
    });
  }

  /** Stops as after SIGTERM. It resolves when {@link run} has ended, or at once in a handler, for which `run` waits. */
  async stop(): Promise<void> {
    this.#stopping.abort();
    if (!currentJob.getStore()) await Promise.allSettled([this.#work]);
  }

  #settings(): Settings {
    const { concurrency = 32, leaseMs = 60_000, timeoutMs, stopTimeoutMs = 10_000, define = true, attend = true } = this.#options;
    const { tenant, allTenants, eventStore, around, logger = console } = this.#options;
    const program = printable(basename(process.argv[1] ?? "node"));
    return {
      concurrency, leaseMs, timeoutMs, stopTimeoutMs, define, attend, around,
      connection: new Connection(this.#options),
      scope: { eventStore: eventStore || "default", namespace: allTenants ? "" : tenant || "default" },
      worker: `${program}-${randomBytes(8).toString("hex")}`,
      process: attend ? randomUUID() : "",
      origin: { "countersign-program": program, "countersign-host": printable(hostname()), "countersign-pid": String(process.pid) },
      kinds: new Map(this.#kinds),
      log: logTo(logger),
    };
  }
}

const printable = (text: string) => text.replace(/[^ -~]/g, "?");
