// Package occurrence is a durable work queue in the database that you already have.
//
// An occurrence is a job, and a trigger names its kind. Workers claim it, and retry it if it fails.
// After too many failed attempts it is quarantined until an operator retries or cancels it.
//
//	var SendInvoice = occurrence.Define[Order]("send-invoice", occurrence.JobOptions{Concurrency: 20})
//
//	res, err := SendInvoice.Record(ctx, tx, order, nil) // in your transaction
//
//	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
//	SendInvoice.Handle(w, func(ctx context.Context, order Order, job occurrence.Claimed) error { … })
//	err = w.Run(ctx)
//
// # Guarantees
//
// A recorded occurrence is handled at least once. Each claim increases the epoch of the occurrence, and
// the store rejects requests with an older epoch. So a paused worker can't change an occurrence that
// another worker has claimed in the meantime.
//
// But its handler can still have effects outside the queue, such as a second mail. To write your own rows
// only once, use [HandleTx]. For several effects, use package flow. For events, see [Claimed.Effect].
package occurrence
