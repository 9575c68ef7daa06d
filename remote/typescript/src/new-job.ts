import { createHash } from "node:crypto";
import { check, date, integer, milliseconds, name, text } from "./check.js";
import { currentJob } from "./context.js";
import { malformed } from "./errors.js";
import { encodeMeta, type Meta, metaRule } from "./meta.js";

/** The options of a new job or flow, whether you record it by a call or by SQL. */
export interface NewJobOptions {
  /** Your id, such as `order-42`. The same kind and id are the same job. The default is a random one. */
  id?: string | undefined;
  /** How long the job waits, by the database's clock. */
  delayMs?: number | undefined;
  /** An alternative to `delayMs`. */
  runAt?: Date | undefined;
  /** Higher ones run first. */
  priority?: number | undefined;
  /** Jobs of one kind with the same key run one after another, in the order of recording. */
  orderKey?: string | undefined;
  /** While a job of the kind with this key waits for its first attempt, this one is its duplicate. */
  uniqueKey?: string | undefined;
  /** The job's key in a named limit per key, such as the host that it calls. */
  limitKey?: string | undefined;
  /**
   * Whom the job is about, for an erasure. In a handler, the job inherits that of its job, unless this is empty. A job
   * with a `uniqueKey` inherits it only if the key names it, as `digest/customer-7` names `customer-7`. Otherwise the
   * job only stores who has asked for it, and an erasure waits for it or lists it.
   */
  dataSubject?: string | undefined;
  /**
   * Ids that follow the work, such as a request id, with 256 bytes in all. One that does not fit is left out, with a
   * process warning. In a handler, they are added to those of its job, and an empty value removes one. A job with a
   * `uniqueKey` inherits none if an erasure could leave that job alone.
   */
  meta?: Meta | undefined;
  tenant?: string | undefined;
  eventStore?: string | undefined;
}

const keyRules = { id: text, orderKey: text, uniqueKey: text, limitKey: text, dataSubject: text, tenant: text, eventStore: text };
export const newJobRules = { ...keyRules, meta: metaRule, delayMs: milliseconds(0), runAt: date, priority: integer(-1_000_000, 1_000_000) };

export function checkNewJob(kind: string, { delayMs, runAt }: NewJobOptions): void {
  check("the kind", kind, name);
  if (delayMs && runAt) throw malformed("a job can have delayMs or runAt, but not both");
}

const labelPrefix = "countersign.label:";
const askerMark = "000000000000";

/** The hash in a label, which is stored format: see the Go package internal/datasubject. */
function hashOf(...texts: string[]): string {
  const hash = createHash("sha256");
  for (const part of texts) {
    const length = Buffer.alloc(4);
    length.writeUInt32BE(Buffer.byteLength(part));
    hash.update(length).update(part);
  }
  return hash.digest("hex").slice(0, 32);
}

/** Marks a hash as that of somebody who has only asked for a job: see `Label.AsAsker` in Go. */
function asAsker(hash: string): string {
  return hash && askerMark + hash.slice(askerMark.length);
}

/** What a job with a unique key gets of its handler's label: see `Label.ForJob` in Go. */
function labelForKey(label: string, key: string): string {
  const [subject, tenant = ""] = label.slice(labelPrefix.length).split("/");
  if (!subject) return "";
  const asker = asAsker(subject);
  const parts = [...key.matchAll(/[/:]/g)].flatMap(({ index }) => [key.slice(0, index), key.slice(index + 1)]);
  for (const part of [key, ...parts]) {
    const named = hashOf("countersign/data-subject/v1", part.trim());
    const inherited = hashOf("countersign/event-subject/v1", named);
    if (asker === asAsker(named) || asker === asAsker(inherited)) return `${labelPrefix}${inherited}/${asAsker(tenant)}`;
  }
  return `${labelPrefix}${asker}/${asAsker(tenant)}`;
}

/** The data subject of a job that is recorded now. An empty string is none. */
export function dataSubjectOf({ dataSubject, uniqueKey }: NewJobOptions): string {
  const label = currentJob.getStore()?.dataSubject ?? "";
  return dataSubject ?? (uniqueKey ? labelForKey(label, uniqueKey) : label);
}

/** The encoded metadata of a job that is recorded now. */
export function metaOf(options: NewJobOptions): string {
  const { meta, dataSubject, uniqueKey } = options;
  const job = currentJob.getStore();
  const label = dataSubjectOf(options);
  const keepsSubject = label !== "" && !label.startsWith(labelPrefix + askerMark);
  const dropsSubject = job?.dataSubject && uniqueKey && !dataSubject && (!keepsSubject || job.tenantHash);
  return encodeMeta(job && !dropsSubject ? job.meta : "", meta);
}

/** The kind of the job that starts a flow. */
export function kindOfFlow(flow: string): string {
  check("the flow's name", flow, name);
  return `countersign.flow:${flow}`;
}
