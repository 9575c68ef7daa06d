// Package ownerrows locks, reads and writes the rows of owners, for the packages that share them: owners, outbox, projections and
// prune.
//
// A [Batch] is the body of a transaction that changes owners. [Batch.Read] locks them and reads what the requests touch,
// [Batch.Decide] asks a rule of durable/rules, and [Batch.Write] writes the plans. Commits and the settlements of
// relays both write [Receipts], so a receipt is the same whoever records it. [LockFree] locks without waiting, and
// [View] reads without a lock.
//
// Invariants:
//
//   - An owner's row is its lock. It is held for every commit, receipt, claim and closing, so they have one order.
//   - Each request of a batch sees what the earlier ones will write. A refused one writes nothing.
//   - An owner's tenant is written under that lock, or together with the owner's row, and never changes.
//   - New effects are written together with the queue entry or the timer by which relays find them.
//   - A cached key of an owner only saves a round trip. What was read under it counts only if the owner's row has that key.
//   - [View] and [Batch] hide what an unfinished erasure has left.
package ownerrows
