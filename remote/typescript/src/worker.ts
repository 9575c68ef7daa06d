import { randomBytes } from "node:crypto";
import { hostname } from "node:os";
import { basename } from "node:path";
import { abortSignal, check, checkOptions, flag, integer, milliseconds, name, type Rules } from "./check.js";
import { Connection, type ConnectionOptions, connectionRules } from "./connection.js";
import { isInHandler } from "./context.js";
import { malformed } from "./errors.js";
import type { Handler, JobOptions } from "./job.js";
import { defineKind, type Kind } from "./kinds.js";
import { type Logger, loggerRule, logTo } from "./log.js";
import { Run } from "./run.js";
import type { Settings } from "./settings.js";
import { now } from "./time.js";

export interface WorkerOptions extends ConnectionOptions {
  /** How many handlers this worker runs at the same time. The default is 32. Each kind has a limit for all workers, too. */
  concurrency?: number | undefined;
  /** How long others wait before they take over from a worker that has vanished. The default is a minute. */
  leaseMs?: number | undefined;
  /** When the signal of a handler is aborted. The default is five minutes. */
  timeoutMs?: number | undefined;
  /** How long handlers can go on after a stop, before their signals are aborted. The default is ten seconds. */
  stopTimeoutMs?: number | undefined;
  /** Works the queues of all tenants, instead of that of `tenant`. */
  allTenants?: boolean | undefined;
  /** `false` leaves the stored options of the job kinds as they are, so that the token needs only the right `work`. */
  define?: boolean | undefined;
  /** `false` opens no stream, for a proxy that holds streams back. The jobs of a killed worker then wait for their leases. */
  attend?: boolean | undefined;
  /** The name that operators see for all replicas. The default is that of the program's file. */
  program?: string | undefined;
  /** The version of your program that operators see. */
  version?: string | undefined;
  /** The default is `console`. */
  logger?: Logger | undefined;
}

const workerRules: Rules<WorkerOptions> = {
  ...connectionRules,
  concurrency: integer(1),
  leaseMs: milliseconds(100, 600_000), // a server grants no more
  timeoutMs: milliseconds(1),
  stopTimeoutMs: milliseconds(0),
  allTenants: flag,
  define: flag,
  attend: flag,
  program: name,
  version: name,
  logger: loggerRule,
};

/** Claims jobs, and calls their handlers. */
export class Worker {
  readonly #options: WorkerOptions;
  readonly #kinds = new Map<string, Kind>();
  #current: { run: Run; ended: Promise<unknown> } | undefined;

  constructor(options: WorkerOptions) {
    checkOptions(options, workerRules);
    if (options.allTenants && options.tenant) throw malformed("a worker can have tenant or allTenants, but not both");
    new Connection(options); // refuses a bad url or token here, and connects to nothing
    this.#options = { ...options };
  }

  /** Sets the handler of a job kind. Call it before {@link run}. */
  job<Payload = unknown>(kind: string, handler: Handler<Payload>, options: JobOptions = {}): this {
    check("the kind", kind, name);
    if (this.#current) throw malformed(`the handler of ${kind} comes too late: set it before run()`);
    if (this.#kinds.has(kind)) throw malformed(`the kind ${kind} has two handlers`);
    const defined = defineKind(handler as Handler, options);
    const isStored = options.attempts ?? options.concurrency ?? options.rateLimit ?? options.limits;
    if (isStored && this.#options.define === false) throw malformed(`with define: false, the kind ${kind} can have no option but timeoutMs`);
    this.#kinds.set(kind, defined);
    return this;
  }

  /**
   * Works until SIGTERM, SIGINT or {@link stop}. With a `signal`, that stops it instead, and the signals of the process are yours.
   * It waits while the server is away, and rejects if the server refuses the worker, or a handler outlasts the stop.
   */
  async run(options: { signal?: AbortSignal | undefined } = {}): Promise<void> {
    checkOptions(options, { signal: abortSignal });
    if (this.#current) throw malformed("the worker is running already");
    if (this.#kinds.size === 0) throw malformed("the worker has no handler: call job() before run()");
    if (options.signal?.aborted) return;
    const run = new Run(this.#settings());
    const stopListening = options.signal ? stopOnAbort(run, options.signal) : stopOnProcessSignals(run);
    const work = run.work().finally(() => {
      stopListening();
      this.#current = undefined;
    });
    this.#current = { run, ended: Promise.allSettled([work]) };
    await work;
  }

  /** Stops as after SIGTERM. It resolves when {@link run} has ended, or at once in a handler, for which `run` waits. */
  async stop(): Promise<void> {
    this.#current?.run.stop();
    if (!isInHandler()) await this.#current?.ended;
  }

  #settings(): Settings {
    const { concurrency = 32, leaseMs = 60_000, timeoutMs = 300_000, stopTimeoutMs = 10_000, define = true, attend = true } = this.#options;
    const { tenant, allTenants, eventStore, program = basename(process.argv[1] ?? "node"), version = "", logger = console } = this.#options;
    const connection = new Connection(this.#options);
    connection.tokenPatienceMs = 60_000;
    const facts = Object.entries({ program, version, host: hostname(), pid: String(process.pid) });
    return {
      connection, concurrency, leaseMs, timeoutMs, stopTimeoutMs, define, attend,
      scope: { eventStore: eventStore || "default", namespace: allTenants ? "" : tenant || "default" },
      worker: `${printable(program)}-${randomBytes(8).toString("hex")}`,
      origin: Object.fromEntries(facts.map(([fact, value]) => [`countersign-${fact}`, printable(value)])),
      kinds: new Map(this.#kinds),
      log: logTo(logger),
    };
  }
}

function printable(text: string): string {
  return text.replace(/[^ -~]/g, "?").slice(0, 128);
}

function stopOnAbort(run: Run, signal: AbortSignal): () => void {
  const stop = () => run.stop();
  signal.addEventListener("abort", stop);
  return () => signal.removeEventListener("abort", stop);
}

/** The first signal stops the run, the second one aborts its handlers at once, and the third one kills the process. */
function stopOnProcessSignals(run: Run): () => void {
  let firstAt: number | undefined;
  const stop = () => {
    firstAt ??= now();
    const isSecond = now() - firstAt > 100; // npm passes on a Ctrl-C that the terminal has sent too
    if (isSecond) stopListening();
    run.stop(isSecond);
  };
  const stopListening = () => void process.off("SIGTERM", stop).off("SIGINT", stop);
  process.on("SIGTERM", stop).on("SIGINT", stop);
  return stopListening;
}
