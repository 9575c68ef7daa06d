// Package durable runs state machines whose state survives a crash of the process. The state of one machine belongs to an
// owner, for example one order.
//
// Start with these:
//
//   - A [Machine] describes your state, commands and events, in your own types.
//   - [NewHost] returns a [Host] that runs the machine on a database.
//   - [Host.Acquire] takes over an owner, and [Host.Handle] applies one message to it.
//
// For example:
//
//	orders := durable.NewHost(db, orderMachine, nil)
//	grant, err := orders.Acquire(ctx, "order-42")
//	inbox := durable.Inbox{ID: msg.ID, Fingerprint: durable.FingerprintPayload(msg.Payload)}
//	res, err := orders.Handle(ctx, grant, inbox, command)
//	if res.AckSafe() {
//		msg.Ack()
//	}
//
// The guide is docs/core/owners.md.
//
// # Guarantees
//
// Each message is one commit, which writes everything or nothing: the message's id, new events or a new snapshot,
// requests for external effects, and how earlier effects ended. If the message is delivered again, the result is the
// position of that commit. After another process has taken over the owner, a fence refuses the writes of the old one.
//
// # Names that you can skip
//
// A Host calls [Store] for you. You need that interface and its requests, such as [Commit] and [LoadOwner], only to work without
// a Host. [CheckOwner], [ComparePending], [PendingOf], the Check methods and package durable/rules are for authors of backends.
// Package [github.com/countersign/countersign/durable/proof] compares the histories of owners.
package durable
