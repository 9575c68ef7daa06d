import { once } from "node:events";
import type { TestContext } from "node:test";
import { type Handler, type JobOptions, Worker, type WorkerOptions } from "countersign-client";
import { token } from "./server.mjs";

/** Runs a worker for one kind until the end of the test, and keeps its log. */
export function startWorker<Payload>(t: TestContext, options: WorkerOptions, kind: string, handler: Handler<Payload>, jobOptions?: JobOptions) {
  const logged: string[] = [];
  const log = (_: unknown, message: string) => logged.push(message);
  const worker = new Worker({ token, logger: { warn: log, error: log }, stopTimeoutMs: 0, ...options }).job(kind, handler, jobOptions);
  const stopping = new AbortController();
  const ended = worker.run({ signal: stopping.signal });
  const stop = async () => {
    stopping.abort();
    await ended;
  };
  t.after(() => worker.stop());
  return { worker, logged, ended, stop };
}

export async function aborted(signal: AbortSignal): Promise<Error> {
  if (!signal.aborted) await once(signal, "abort");
  return signal.reason as Error;
}
