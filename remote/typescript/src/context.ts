import { AsyncLocalStorage } from "node:async_hooks";
import type * as OpenTelemetry from "@opentelemetry/api";
import type { Claimed } from "./gen/countersign/v1/store_pb.js";

export const currentJob = new AsyncLocalStorage<Claimed>();

let otel: typeof OpenTelemetry | undefined;
try {
  // eslint-disable-next-line @typescript-eslint/no-require-imports -- an import can't be optional
  otel = require("@opentelemetry/api") as typeof OpenTelemetry;
} catch {
  // Without it, a trace still goes from a job to the jobs that it records.
}

/** Calls a handler, so that all it does knows its job and continues the job's trace. */
export function runInJob(job: Claimed, handle: () => unknown): unknown {
  if (!otel) return currentJob.run(job, handle);
  const trace = otel.propagation.extract(otel.ROOT_CONTEXT, { traceparent: job.traceparent, tracestate: job.tracestate });
  return otel.context.with(trace, () => currentJob.run(job, handle));
}

/** The cause and the trace of a job that is recorded now. An empty string is none. */
export function currentOrigin(): { cause: string; traceparent: string; tracestate: string } {
  const job = currentJob.getStore();
  const active: { traceparent?: string; tracestate?: string } = {};
  otel?.propagation.inject(otel.context.active(), active);
  const { traceparent = "", tracestate = "" } = active.traceparent ? active : (job ?? {});
  return { cause: job ? `job/${job.id}` : "", traceparent, tracestate };
}
