export { type CallOptions, Client, type ClientOptions, type Recorded, type RecordOptions, type SignalOptions } from "./client.js";
export { ConflictError, CountersignError, FlowError, RefusedError, RetryableError, UnknownOutcomeError } from "./errors.js";
export { Discard, type Handler, type Job, type JobOptions, type Limit, Never, NotYet, type RateLimit, Snooze, Throttled, UNLIMITED } from "./job.js";
export type { Logger } from "./log.js";
export { insertFlow, insertJob, type InsertOptions, type SqlConnection } from "./sql.js";
export { Worker, type WorkerOptions } from "./worker.js";
