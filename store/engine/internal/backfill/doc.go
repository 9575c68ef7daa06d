// Package backfill brings the rows that earlier releases have written to the form that this one writes. It is the part
// of a migration that SQL can't do, and the same on every backend and in an import.
//
// It reads a page of rows without a transaction, and repairs the few wrong ones in a transaction of their own. Then it stores its
// position. It stops the jobs that have stored steps, and lifts the former default concurrency. Otherwise it touches
// only hints, derived fields and rows that nothing leads to any more.
//
//   - A repair locks its rows and decides again, so other processes can work meanwhile. What they write needs no
//     repair, so a row can't become wrong behind the position.
//   - Each repair can be repeated. So a crash costs a page, and several processes can work at once without a lease.
//   - A damaged row is left as it is, for Verify to report.
//   - The order of the parts is stored format. A later release adds its parts at the end, and stores run only those.
//
// # What old rows still lack
//
// Code that reads a row must expect these gaps. A row also lacks what is listed for the later releases.
//
//   - 0.1: The kind of an effect, the publication time of an inbox record, and the encryption of events.
//   - 0.2: The time of a delivery's attempt.
//   - 0.3: The errors of a job's earlier attempts, and the priority in its wake entry. Without is_generated, pruning
//     takes a generated id for one of the user's.
//   - 0.4: The cause and tenant of an outbox message (has_origin is null), and the versions of an inbox record. A job's
//     time of claim, and its attempts before an operator's retry. A signal's entry in the inbox, and the sizes in a
//     flow's head. Received in a dead letter.
//   - 0.5: A label in data_subjects, so an erasure by data subject doesn't find the row. IsRequeued, so a postponed job
//     keeps its old position.
//   - 0.7: A record of each consumer's latest refusal, so an alarm sees only the first 1,000 stored refusals.
//   - 0.8: FollowsWork in a flow's round.
//   - 0.9: IsPolling in a flow's step, so its next throttle can count as the second in a row.
//   - 0.13: The kind of an answer, a record of a gate, a refusal or a dead letter, so they match any kind. A row in
//     message_ids, so the id of an undated message is deleted with its answer. The column pruning of a dead letter, so
//     the answered_at of its handler's watermark decides.
package backfill
