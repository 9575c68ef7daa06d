// Package owners stores owners and all that belongs to them: history, snapshot, inbox, outbox, receipts and the checkpoints of
// hosts and projections. [Owners] commits, loads, closes and erases. [Relays] leases the outbox; it is here because it records
// receipts with the owners' batch and lock. [Projections] has the checkpoints of projections.
//
// Invariants:
//
//   - An owner's row is locked for every commit, receipt, claim and closing, so they have one order.
//   - Each request of a batch sees what the earlier ones will write. A refused one writes nothing.
//   - An owner with queued effects has a mark or a lease, by which relays find it: see outbox_routing.go.
//   - One relay at a time holds an owner, and gets its queued effects in order, whatever their kinds.
//   - An effect whose relays keep dying gets its lease only when no other is running: see outbox_isolation.go.
//   - A large checkpoint of a projection is stored twice: whole, and in pages that can be ahead. See checkpoint.go.
//   - An owner is open, then closed, then erased, and never goes back. Its row and its closing stay. Reads hide what an
//     unfinished erasure has left.
//   - A reserved owner has the messages of one key, or one message without a key: see send.go. It takes no commits, is never
//     in the feed, and is deleted when it has no messages left: see reserved.go.
//
// The decisions are in durable/rules, relay/rules and rules.go. Package engine has aliases of the three types, so their
// exported methods are public. Other packages of the engine get functions instead.
package owners
