// Package prune owns retention: it deletes old records in small steps, erases answers, and finishes interrupted erasures.
//
// There is no index by age, because it would slow every commit. A pass reads all records in the order of their keys, without their
// payloads. Its cursor is stored, so any process can do the next step.
//
// [retention.Run] has a pass for each kind of record: schedule.go says how often it comes, and how processes share it.
// Other callers get one pass over all kinds at once, whose cursor is in passes.go. Both run the same parts.
//
//   - Each record is checked again in the transaction that deletes it.
//   - That transaction also stores a mark, so that no message is handled a second time. The mark is the latest time among the
//     deleted records, and not the cut: a clock that is ahead must not refuse the messages to come. marks.go repairs a mark in the future.
//   - An answer that leaves its id raises no mark. The id moves to a table that no pass reads: see answers.go.
//   - Unfinished work, and effects that the ledger waits for, are never deleted.
//   - The order of the parts of a pass is stored format.
package prune
