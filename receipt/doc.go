// Package receipt makes effects, such as an append to the event log, safe to retry. It records the first committed outcome of an
// effect, and a retry gets that outcome with the same response, byte for byte.
//
// Start with [GetOrPropose], which returns the receipt of an [Effect], or else commits your [Proposal] together with a new receipt:
//
//	res, err := receipt.GetOrPropose(ctx, db, job.OwnEffect("invoice-created"), func(ctx context.Context) (receipt.Proposal, error) {
//		return receipt.Proposal{Events: []eventlog.Event{created}, Response: number}, nil
//	})
//
// The guide is docs/core/events.md, and the contract is part II, section 4, of conformance/contract.md.
//
// An effect is identified by its own name and by the occurrence that it belongs to, for example the id of a job or a message.
// [Append], [Record], [Get] and [List] are the individual operations. [Store] is for
// authors of backends.
//
// For work of several steps, use package [github.com/countersign/countersign/flow]. The receipts of the library's own steps have
// names that begin with "countersign/".
//
// A receipt of your own does not guarantee everything:
//
//   - It doesn't stop a worker that has lost its lease.
//   - It isn't committed together with the completion of the job.
//   - It can't make sure that a mail or a payment is sent only once. Send a stable key with
//     the request, so that the other side can recognise a repetition.
package receipt
