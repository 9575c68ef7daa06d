// Package lease has the transaction that leases due jobs to a worker. Begin with [Leaser]. Package claims defines the
// terms.
//
// A plain job passes four files:
//
//   - leaser.go runs one transaction for each batch of kinds that the search finds.
//   - claim.go has that transaction, with its steps and invariants.
//   - locking.go chooses how the transaction locks its kinds.
//   - candidates.go reads the jobs from which the transaction picks.
//
// Each other file has one feature, which a reader can skip:
//
//   - counts.go: concurrency limits and order keys.
//   - named_limits.go, limit_keys.go and requeued.go: named limits, and round-robin among their keys.
//   - turns.go: round-robin among queues.
//   - compensations.go: jobs that undo a failed job.
//   - backlog.go: many delayed jobs that are due, or many jobs with one order key.
//   - busy.go: jobs that are locked whenever a claim comes.
//   - remote.go and isolation.go: workers in other processes.
//   - optimism.go: servers that can't queue for a lock, such as MongoDB.
//   - peek.go: what a claim would take, without taking it.
package lease
