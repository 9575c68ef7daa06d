// Package claims leases due jobs to workers, and tells a worker which of its jobs were cancelled. The rules are in
// package occurrence/rules.
//
// To follow a claim of plain jobs, read these files in order. Each begins with its design.
//
//  1. claim.go: poll until there are jobs.
//  2. search/search.go: find the kinds that have due jobs.
//  3. lease/leaser.go: run a transaction for each batch of those kinds.
//  4. lease/claim.go: the transaction, which reads candidates, picks some, and writes their leases.
//  5. lease/locking.go: how concurrent claims keep within the limits.
//
// A job that is leased when it is recorded needs no claim: see intake.go.
//
// # Terms
//
//   - A scope is what a worker claims from: one queue, or all queues of an event store.
//   - A kind is a job kind in one queue. Its row, a [schema.QueueTriggerRow], has its settings. The schema and the API
//     call a kind a trigger.
//   - The due index orders the jobs of each kind. A section is a range of it: the requeued, ready, delayed or leased
//     jobs. A head is the first job of a section.
//   - A key bucket, a [schema.Slot], is the range of the due index that has the ready jobs of one limit key and
//     priority.
//   - A slot is a worker's capacity for one job. A limit has room if it lets another job start.
package claims
