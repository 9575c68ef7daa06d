import { AsyncLocalStorage } from "node:async_hooks";
import type * as OpenTelemetry from "@opentelemetry/api";
import type { Claimed } from "./gen/countersign/v1/store_pb.js";

const currentJob = new AsyncLocalStorage<Claimed>();
const otel = loadOpenTelemetry();

function loadOpenTelemetry(): typeof OpenTelemetry | undefined {
  try {
    // eslint-disable-next-line @typescript-eslint/no-require-imports -- an import can't be optional
    return require("@opentelemetry/api") as typeof OpenTelemetry;
  } catch {
    return undefined;
  }
}

export function isInHandler(): boolean {
  return currentJob.getStore() !== undefined;
}

/** Calls a handler, so that all it does knows its job and continues the job's trace. */
export async function runInJob(job: Claimed, handle: () => unknown): Promise<unknown> {
  if (!otel) return currentJob.run(job, handle);
  const parent = otel.propagation.extract(otel.ROOT_CONTEXT, { traceparent: job.traceparent, tracestate: job.tracestate });
  const attributes = { "messaging.system": "countersign", "messaging.destination.name": job.trigger, "messaging.message.id": job.id };
  const options = { kind: otel.SpanKind.CONSUMER, attributes };
  return otel.trace.getTracer("countersign-client").startActiveSpan(`process ${job.trigger}`, options, parent, async (span) => {
    try {
      return await currentJob.run(job, handle);
    } catch (error) {
      span.setStatus({ code: otel.SpanStatusCode.ERROR }); // without its text, which can have personal data
      throw error;
    } finally {
      span.end();
    }
  });
}

/** The cause and the trace of a job that is recorded now. An empty string is none. */
export function currentOrigin(): { cause: string; traceparent: string; tracestate: string } {
  const job = currentJob.getStore();
  const active: { traceparent?: string; tracestate?: string } = {};
  otel?.propagation.inject(otel.context.active(), active);
  const { traceparent = "", tracestate = "" } = active.traceparent ? active : (job ?? {});
  return { cause: job ? `job/${job.id}` : "", traceparent, tracestate };
}
