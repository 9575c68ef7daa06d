// Package jobs owns triggers, queues, jobs and schedules. Package occurrence/rules and rules.go decide their changes.
//
// Recording and settling share transactions. A claim first looks, without a transaction, whether anything is due. Then it locks the
// triggers, reads the beginning of the due index, and writes the leases. That index orders the jobs of a trigger by phase, so a claim
// reads no finished ones.
//
// Two hints keep that cost flat. The wake index leads to the due triggers of a large scope (search.go), and jobs behind their order
// key are blocked (order.go). Older releases maintain neither, so a slow sweep finds what they leave behind (sweep.go).
//
//   - A job's id is unique in its queue, and its first payload stays. Recording locks nothing.
//   - Cached triggers and keys of queues decide nothing: the read that looks for a job's id checks them, too.
//   - Two claims from one trigger never run at the same time. A worker does not wait for that lock, but tries again.
//   - Only the newest epoch can settle a job.
//   - The row of a trigger has an upper bound of its leases. A claim counts them only near the limit.
//   - A tick's time is its id, so several workers can record it. Its schedule moves on afterwards.
package jobs
