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
// # Rebuilding a table under the same name
//
// Empty the table and call ReplayObserver in one transaction, and then call [WaitCaughtUp]. Quarantined partitions stay
// quarantined after a replay, and still need a retry.
//
//   - On Postgres, run TRUNCATE first. Unlike DELETE, it waits for a handler that is writing to the table.
//   - On MongoDB, call ReplayObserver first, and then DeleteMany. Otherwise each new event restarts the transaction,
//     until it fails as busy.
//   - On SQLite, use DELETE FROM.
//
// # The age of a failing partition
//
// Once a partition has kept failing under [Outage] for about nine minutes, it has the age of its first unhandled event,
// by that event's Occurred. So an event that you date in the future raises the alarm that much later. If an operator's
// retry fails too, the nine minutes begin again. A projection counts from the owner's first record that it has not
// applied.
//
// # Names that you can skip
//
// An observer sends [ClaimObserver] and [SaveObserver] for you. These requests, the Check methods and package eventlog/rules are
// for authors of backends.
//
// # Memory and pages
//
// An observer or a projection has 16 more slots than its Concurrency for slow and failing partitions, unless its
// Concurrency is 1. An observer reads the events of a busy source again once it has read 32 MiB past them, so CatchUp
// can take twice as long with large events.
//
// A page of [NewTxPageObserver] or projection.NewTxPages is sized for 4 ms on SQLite and 500 ms on a server, beyond the
// fixed cost of a call.
//
// # Refused schemas
//
// The schema of an event type or a job kind is refused if it has:
//
//   - a reference to another document, even to a metaschema.
//   - a $schema of your own, or a subschema of a different draft.
//   - a reference that leads back to itself for the same JSON value.
//   - a recursion that reaches the same JSON value along several paths. A recursive union is fine if a required
//     property with const or a short enum tells its alternatives apart.
//   - a pattern with a backreference.
//   - more than 1 MiB, or more than 20,000 JSON values.
//   - more paths, nested schemas or pattern instructions than internal/jsonschema/limits.go allows.
package eventlog
