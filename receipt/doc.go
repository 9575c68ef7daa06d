// Package receipt makes effects safe to retry. It records the first committed outcome
// of an effect. A retry doesn't run the effect again: it gets the recorded outcome,
// with the same response, byte for byte.
//
// An effect is identified by the occurrence that it belongs to (for example the id of a
// job or message) and by its own name. A handler usually calls [GetOrPropose].
// [Append], [Record], [Get] and [List] are the single steps. The contract is part II,
// section 6, of docs/reference/contract.md.
//
// For the steps of a job, use Step and StepTx of package occurrence. Their receipts have names that begin with "countersign/".
//
// A receipt of your own does not guarantee everything:
//
//   - It doesn't stop a worker that has lost its lease.
//   - It isn't committed together with the completion of the job.
//   - It can't make sure that a mail or a payment is sent only once. Send a stable key with
//     the request, so that the other side can recognise a repetition.
package receipt
