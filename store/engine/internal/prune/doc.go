// Package prune owns retention: it deletes old records in small steps, erases answers, finishes interrupted erasures, and deletes
// the checkpoints that an older release has left behind.
//
// There is no index by age, because it would slow every commit. A pass reads all records in the order of their keys, without their
// payloads. Its cursor is stored, so any process can do the next step.
//
//   - Each record is checked again in the transaction that deletes it.
//   - That transaction also stores up to when messages were pruned, so that none is handled a second time.
//   - Unfinished work, and effects that the ledger waits for, are never deleted.
//   - The order of the parts of a pass is stored format.
package prune
