// Package txn runs the transactions of all domains: group commit, optimistic writes, and waking those who wait for a
// change.
//
// A domain is built from a [Handle]. Frequent writes go through a [Batcher], whose comment explains group commit, and
// the others through [Run]. The [RowCache] saves reads, and [Signals] wakes the goroutines that wait for work.
//
//   - A caller gets its verdict only after the commit that it rests on. That includes refusals and duplicates.
//   - A request that fails, or waits for a lock of another process, does not fail or delay its neighbours.
//   - The [RowCache] authorises nothing. Each transaction reads those rows again, or writes on the condition that they
//     are unchanged.
//   - A poll skips locked owners, but none for ever: see [BusyOwners].
//   - A notice only shortens a wait. Whoever waits also polls.
package txn
