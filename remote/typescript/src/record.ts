// The jobs that a client records by a call: their options, their messages, and the batches of `recordAll`.
import { randomBytes } from "node:crypto";
import { timestampFromDate } from "@bufbuild/protobuf/wkt";
import { check, checkOptions, flag, milliseconds, object } from "./check.js";
import { malformed, RefusedError, UnknownOutcomeError } from "./errors.js";
import { checkNewJob, dataSubjectOf, metaOf, type NewJobOptions, newJobRules } from "./new-job.js";
import { encodePayload } from "./payload.js";
import { toDuration } from "./time.js";

const maxBatchJobs = 1_000;
const maxBatchBytes = 12 * 2 ** 20; // of the payloads together
const maxPayloadBytes = 2 ** 20;

/** The options of a job that a call records. The table `new_jobs` has no columns for the ones that are added here. */
export interface RecordedJobOptions extends NewJobOptions {
  /**
   * Keeps the `uniqueKey` taken until the other job is completed, quarantined or cancelled. Set it in all calls for
   * that key.
   */
  untilEnded?: boolean | undefined;
  /**
   * Cancels the waiting job that has the `uniqueKey`, and records this one instead. With a `delayMs`, that debounces.
   */
  replace?: boolean | undefined;
  /** Limits how long replacements can postpone the work, counted from the first of the replaced jobs. */
  maxDelayMs?: number | undefined;
}

export const recordRules = { ...newJobRules, untilEnded: flag, replace: flag, maxDelayMs: milliseconds(1) };

export interface Recorded {
  /**
   * The job's id in the store, as in `Job.id`. It also names a flow in the other calls. If another job has the
   * `uniqueKey`, it is that job's.
   */
  id: string;
  /** The `id` that you have given, or the random one. It names no job if another one has the `uniqueKey`. */
  idempotencyId: string;
  /**
   * The job existed before, perhaps from a try of this call whose reply was lost. Or another job has its `uniqueKey`.
   */
  alreadyRecorded: boolean;
}

/** A payload of `recordAll` with options of its own, such as an `id`. They go before the options of the call. */
export class NewJob {
  constructor(readonly payload: unknown, readonly options: Omit<RecordedJobOptions, "tenant" | "eventStore"> = {}) {
    check("the options", options, object);
    const queue = ["tenant", "eventStore"].find((option) => option in options);
    if (queue) throw malformed(`the jobs of one call share a queue: pass ${queue} to recordAll`);
    checkOptions(options, recordRules);
  }

  /** Keeps a `NewJob` from becoming a payload itself, as in `record`, which would drop its options in silence. */
  toJSON(): never {
    throw new TypeError("a NewJob can only be an item of recordAll");
  }
}

/** `recordAll` has failed after its first batch. `cause` is the error of the next one. No later batch was sent. */
export class PartlyRecordedError extends UnknownOutcomeError {
  /** @param recorded The results of the first jobs, which are durable. */
  constructor(readonly recorded: readonly Recorded[], cause: unknown) {
    super(`the first ${recorded.length} jobs are recorded, and the next batch has failed: ${String(cause)}`, "partly_recorded", { cause });
  }
}

/** Retention deletes a job completely only if its random id has this form. */
export const randomId = () => Array.from(randomBytes(26), (byte) => "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"[byte % 32]).join("");

export type EncodedJob = ReturnType<typeof encodeJob>;

/**
 * Returns the fields of a record, from options whose types are checked. The job always has an id, so a call can be
 * repeated.
 */
export function encodeJob(kind: string, payload: unknown, options: RecordedJobOptions) {
  checkNewJob(kind, options);
  const { id, delayMs, runAt, priority = 0, orderKey = "", uniqueKey = "", limitKey = "" } = options;
  const { untilEnded = false, replace = false, maxDelayMs } = options;
  if (untilEnded && !uniqueKey) throw malformed("untilEnded needs a uniqueKey");
  if (replace && (untilEnded || !uniqueKey)) throw malformed("replace needs a uniqueKey, and can't go with untilEnded");
  if (maxDelayMs && !replace) throw malformed("maxDelayMs needs replace");
  return {
    trigger: kind, priority, orderKey, uniqueKey, limitKey, untilEnded, replace,
    idempotencyId: id || randomId(),
    idIsRandom: !id,
    payload: encodePayload(payload),
    dataSubject: dataSubjectOf(options),
    meta: metaOf(options),
    ...(runAt ? { notBefore: timestampFromDate(runAt) } : { delay: toDuration(delayMs ?? 0) }),
    ...(maxDelayMs ? { maxDelay: toDuration(maxDelayMs) } : {}),
  };
}

/**
 * Divides jobs into the batches that a server records in one commit each. A bad value in any of them lets none be
 * recorded.
 */
export function encodeBatches(kind: string, payloads: readonly unknown[], shared: RecordedJobOptions): EncodedJob[][] {
  check("the payloads", payloads, ["an array with one payload for each job", Array.isArray]);
  if (shared.id || shared.uniqueKey) {
    throw malformed("all jobs would share the id or the uniqueKey: give each its own, as in new NewJob(payload, { id })");
  }
  const batches: EncodedJob[][] = [];
  let batch: EncodedJob[] = [];
  let batchBytes = 0;
  for (const [index, item] of payloads.entries()) {
    const { job, bytes } = encodeItem(kind, item, shared, index);
    if (index === 0 || batch.length === maxBatchJobs || batchBytes + bytes > maxBatchBytes) {
      batch = [];
      batchBytes = 0;
      batches.push(batch);
    }
    batch.push(job);
    batchBytes += bytes;
  }
  return batches;
}

function encodeItem(kind: string, item: unknown, shared: RecordedJobOptions, index: number): { job: EncodedJob; bytes: number } {
  try {
    const job = item instanceof NewJob ? encodeJob(kind, item.payload, merge(shared, item.options)) : encodeJob(kind, item, shared);
    const bytes = Buffer.byteLength(job.payload);
    if (bytes > maxPayloadBytes) throw new RefusedError(`a payload can have at most ${maxPayloadBytes} bytes, not ${bytes}`, "limit");
    return { job, bytes };
  } catch (error) {
    throw error instanceof RefusedError ? new RefusedError(`in the job at index ${index}, ${error.message}`, error.type) : error;
  }
}

/**
 * A job's own time replaces that of the call, in whichever form either is given. An option that is `undefined` is not
 * given. A job's metadata adds to that of the call.
 */
function merge(shared: RecordedJobOptions, own: RecordedJobOptions): RecordedJobOptions {
  const given = Object.fromEntries(Object.entries(own).filter(([, value]) => value !== undefined));
  const hasOwnTime = "delayMs" in given || "runAt" in given;
  return { ...shared, ...(hasOwnTime && { delayMs: undefined, runAt: undefined }), ...given, meta: { ...shared.meta, ...own.meta } };
}
