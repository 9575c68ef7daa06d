// Package durable runs state machines whose state survives a crash of the process. The state of one machine belongs to an
// owner, for example one order.
//
// Start with these:
//
//   - A [Machine] describes your state, commands and events, in your own types.
//   - [Types] stores events of several types.
//   - [NewHost] returns a [Host] that runs the machine on a database.
//   - [Host.Handle] applies one message to an owner. [Host.HandleEvents] also returns the new events.
//   - [Host.State] and [History] read an owner.
//   - [Host.Import] stores a history from another event store.
//
// For example:
//
//	orders := durable.NewHost(db, orderMachine, &durable.HostOptions{Create: true})
//	inbox := durable.Inbox{ID: msg.ID, Fingerprint: durable.FingerprintPayload(msg.Payload), PublishedAt: msg.PublishedAt}
//	res, err := orders.Handle(ctx, durable.Grant{Owner: "order-42"}, inbox, command)
//	if res.AckSafe() {
//		msg.Ack()
//	}
//	order, position, err := orders.State(ctx, "order-42")
//
// A host stores nothing for a refused command, so a duplicate is decided again. To make a refusal final, handle the
// command inside once.Do, as the guide docs/core/owners.md does.
//
// # Guarantees
//
// Each message is one commit, which writes everything or nothing: the message's id, new events or a new snapshot,
// requests for external effects, and how earlier effects ended. If the message is delivered again, the result is the
// position of that commit. After another process has taken over the owner with [Host.Acquire], a fence refuses the writes of the old one.
//
// # Names that you can skip
//
// A Host calls [Store] for you. You need that interface and its requests, such as [Commit] and [LoadOwner], only to work without
// a Host. [CheckOwner], [ComparePending], [PendingOf], the Check methods and package durable/rules are for authors of backends.
// Package [github.com/countersign/countersign/durable/proof] compares the histories of owners.
package durable
