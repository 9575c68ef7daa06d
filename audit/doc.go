// Package audit lists what operators have done: who has retried, skipped, cancelled, paused, closed or erased something, and
// why. Every store records this in the same transaction as the change.
//
// Start with [Store.ListActs], which is a method of every backend and returns a page of [Act] values. [Store.RecordAct] adds an
// act of your own.
//
//	page, err := db.ListActs(ctx, audit.ListActs{Newest: true})
//	for _, act := range page.Acts {
//		fmt.Println(act.At, act.Operator, act.Action, act.Subject, act.Reason)
//	}
//
// The guide is docs/run/operating.md. The Check methods are for authors of backends.
package audit
