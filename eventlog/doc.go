// Package eventlog is an append-only log of events, with JSON schemas, unique values and readers that miss no event.
//
// Start with these:
//
//   - [Store.RegisterEventTypes], a method of every backend, declares your types of events.
//   - [NewClient] returns a [Client] that appends to and reads one [Log].
//   - [NewObserver] calls your handler for each event, and keeps a durable cursor.
//
// For example:
//
//	users := eventlog.NewClient(db, eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "europe"}))
//	res, err := users.Append(ctx, eventlog.Event{Type: "registered", Source: "user-1", Content: []byte(`{"name":"Ann"}`)})
//	for event, err := range users.Events(ctx, 0, eventlog.Filter{}) {
//		fmt.Println(event.Number, event.Source, err)
//	}
//
// The guide is docs/core/events.md, and the contract is part II, section 3, of conformance/contract.md.
//
// # Appending
//
// A [Constraint] keeps values unique. A concurrency [Scope] refuses an append if relevant events were added since you read
// the log. If you need to retry an append safely, make it with a receipt: see package
// [github.com/countersign/countersign/receipt].
//
// # Reading
//
// [Events] and [Follow] read a sequence as a Go iterator. An [Observer] gets every event at least once, in order for each
// event source. With [NewTxObserver], the handler's rows and the cursor commit together.
// [NewTxPageObserver] does the same for many events at once, and [WaitCaughtUp] says when a read model is complete.
//
// # Names that you can skip
//
// An observer sends [ClaimObserver] and [SaveObserver] for you. These requests, the Check methods and package eventlog/rules are
// for authors of backends.
package eventlog
