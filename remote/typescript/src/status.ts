import { type Timestamp, timestampDate } from "@bufbuild/protobuf/wkt";
import type { Occurrence } from "./gen/countersign/v1/store_pb.js";
import { decodePayload } from "./payload.js";

/** A job is `claimed` while it runs. */
export type JobState = "waiting" | "claimed" | "completed" | "quarantined" | "cancelled";

/** A job as it is stored. The ids are those of `Job`, and the times are the store's. */
export interface JobStatus<Payload = unknown> {
  readonly id: string;
  readonly idempotencyId: string;
  readonly kind: string;
  readonly tenant: string;
  readonly state: JobState;
  /** The parsed JSON, or `undefined` after the job was pruned or erased. */
  readonly payload: Payload | undefined;
  /** How many attempts have begun. */
  readonly attempt: number;
  /** That of the last failed attempt, or empty. */
  readonly lastError: string;
  readonly cancelReason: string;
  readonly recordedAt: Date | undefined;
  /** Is set while the job waits. */
  readonly dueAt: Date | undefined;
  /** When the job was completed, quarantined or cancelled. */
  readonly endedAt: Date | undefined;
}

export function decodeStatus(job: Occurrence): JobStatus {
  return {
    id: job.id,
    idempotencyId: job.idempotencyId,
    kind: job.trigger,
    tenant: job.scope?.namespace ?? "",
    state: job.state as JobState,
    payload: job.payload ? decodePayload(job.payload) : undefined,
    attempt: job.attempt,
    lastError: job.lastError,
    cancelReason: job.cancelledBy?.reason ?? "",
    recordedAt: toDate(job.recordedAt),
    dueAt: toDate(job.dueAt),
    endedAt: toDate(job.endedAt),
  };
}

const toDate = (time: Timestamp | undefined) => time && timestampDate(time);

/** Whether a flow has ended, and whether it needs an operator. */
export interface FlowState {
  /** A stuck flow is held, has a call in doubt that waits for an operator, or waits for such a flow. It can still go on. */
  state: "running" | "stuck" | "completed" | "failed" | "cancelled";
  /** Why it is stuck, has failed or was cancelled. It can quote your errors, so it is not for customers. */
  reason: string;
}
