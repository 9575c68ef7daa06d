// Package jobs stores job kinds, queues and jobs. It records jobs, settles them, and carries out what operators do with
// them. The pure functions in package occurrence/rules and in rules.go decide the changes. The API calls a job an
// occurrence, and its kind a trigger.
//
// Start with [Queues], and then follow a plain job through three files:
//
//  1. record.go checks new jobs, and inserts the single job of a handler.
//  2. batch.go records all other jobs and settles jobs, in shared transactions.
//  3. settle.go completes, fails, releases, renews, retries and cancels jobs.
//
// These features branch off from that path: leases for new jobs (leasing.go), order keys (order.go), unique keys
// (unique.go), giving up (giveup.go) and flows (flows.go).
//
// [Queues] forwards claims and schedules to the packages claims and schedules. What all three share is in package
// jobqueue. It forwards pruning, erasure and remote workers to the subpackages jobprune, joberase and workers.
//
// # Invariants
//
//   - A job's id is unique in its queue, and its first payload stays.
//   - Neither recording nor settling locks the row of the job's kind, as a claim does.
//   - A record locks rows only for its unique key or its order key.
//   - Cached kinds and cached keys of queues decide nothing: the transaction that records a job checks them.
//   - Only the newest epoch can settle a job.
//   - A job's row never changes its identity, because others read its number before they lock it: see unique.go.
//
// # Typed jobs
//
// Typed jobs have no queue of their own. A claim brings a kind's options, so they hold in each tenant's queue without a
// registration. Giving up is a second job, whose claim also locks the first job's kind to share its limits. A held job
// is a delayed job with a flag. A debounced job is cancelled, and its successor carries the start of the wait in the
// column acts.
package jobs
