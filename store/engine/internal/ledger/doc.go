// Package ledger owns the evidence of messages, the deliveries that were refused, dead letters, and the counts of failed attempts.
// Package ack/rules decides the changes of evidence.
//
// Each message has one row, with its record as JSON, because nobody searches by the other fields. A gate needs two transactions: one
// admits and reserves the message, and one stores the evidence. If the effect is in the same database, a first delivery does both in
// the effect's transaction.
//
//   - A record changes only under the lock of its row.
//   - The record of a job's call changes in one transaction with the job and its steps, and is deleted with them.
//   - Pruning raises a watermark in the transaction that deletes, so a pruned message is not taken for a new one.
//   - Only the parts of dead letters have bodies and headers. They change only under the lock of their letter's row.
//   - A success knows nothing of earlier failures. The count and the provisional letter of a message are obsolete once it has an
//     answer. Reads leave them out, and the consumer that wrote them, pruning and erasure delete them.
//   - A refusal and a dead letter stay when their message is handled later. Reads say so, and pruning deletes them no later than the
//     answer or the record on which that rests: see letters_review.go.
//   - A gate's record and its letter don't expire while the record can be reopened: see letters_gate.go.
//   - An operator can mark a letter for replay: see marks.go.
package ledger
