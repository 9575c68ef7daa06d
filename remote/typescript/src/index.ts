export { type CallOptions, Client, type ClientOptions, type RecordOptions, type SignalOptions } from "./client.js";
export { ConflictError, CountersignError, FlowError, RefusedError, RetryableError, UnknownOutcomeError } from "./errors.js";
export type { Around, Handler, Job, JobOptions, Limit, RateLimit } from "./job.js";
export { Discard, Never, NotYet, Snooze, Throttled, UNLIMITED } from "./job.js";
export type { Logger } from "./log.js";
export { NewJob, PartlyRecordedError, type Recorded } from "./record.js";
export { insertFlow, insertJob, type InsertOptions, type SqlConnection } from "./sql.js";
export type { FlowState, JobState, JobStatus } from "./status.js";
export { Worker, type WorkerOptions } from "./worker.js";
