// Package jobs owns triggers, queues and jobs: it records jobs, settles them, stores their steps, and carries out what operators do
// with them. Package occurrence/rules and rules.go decide the changes. [Queues] also has the methods for claims and schedules, and
// forwards these to the packages claims and schedules. What all three share is in package jobqueue.
//
// Pruning, erasure and remote workers are in the packages jobprune, joberase and workers below this one: see operations.go.
//
// Recording and settling share transactions: see batch.go. Neither locks the row of the trigger, as a claim does.
//
//   - A job's id is unique in its queue, and its first payload stays.
//   - A record locks rows only for its unique key (unique.go) or its order key (order.go).
//   - Cached triggers and keys of queues decide nothing: the read that looks for a job's id checks them, too.
//   - Only the newest epoch can settle a job.
//   - A job's row never changes its identity, because others read its number before they lock it: see unique.go.
//
// # Typed jobs
//
// They have no queue of their own. A claim brings a job's options, so they hold in each tenant's queue without a registration.
// Giving up is a second job, whose claim also locks the first one's trigger to share its limits. A held job is a delayed one with a
// mark, and a debounced job is cancelled. Its successor carries the start of the wait in the column acts.
package jobs
