// Package outbox leases the effects of owners to relays, and records what became of them. It also stores the messages of
// [relay.Send], as the effects of reserved owners.
//
// An owner's row is its queue entry and its lease: see [schema.QueueEntry].
//
//  1. A send or a commit puts an idle owner into the index of due owners, under the kind of its first effect. An effect
//     with a time of its own gets a timer instead, and a claim queues it when that time has come (timers.go).
//     A send that expects a new key tries its inserts in place of the read of that key (send.go). The later sends of a
//     handler share one read and one write (send_batch.go).
//  2. A claim looks for due owners without a transaction (search.go). Then it locks some of them, reads their first
//     effects, and writes their leases (claim.go).
//  3. A settlement compares the lease's epoch, and records the receipts. It leaves the owner due under the kind of its
//     next effect, or takes it out of the index (settle.go).
//
// Beside an old snapshot, claims skip the dead entries of the indexes (search.go). An owner that is locked whenever a
// claim comes is waited for (busy.go). An operator can end the delay after a failure (delay.go).
//
// Invariants:
//
//   - An owner's row is locked for every send, claim and settlement, so they have one order with its commits.
//   - An owner is in the index exactly if it has a queued effect that no parked message holds up.
//   - One relay at a time holds an owner, and gets its queued effects in order, whatever their kinds. Receivers expect that order, so
//     relays for different kinds wait for each other.
//   - A parked message with a key holds up the later messages of that key. No other parked effect holds up anything.
//   - An effect whose relays keep dying gets its lease only when no other is running: see [Isolation].
//   - A reserved owner has the messages of one key, or one message without a key: see send.go. It takes no commits, is never
//     in the feed, and can be deleted when it has no messages left: see reserved.go.
//   - An owner can't be erased while it has a queued or parked effect, or a timer that is due: see [CheckErasable].
//
// The decisions are in relay/rules and rules.go. Package engine has an alias of [Relays], so its exported methods are public.
// Other packages of the engine get functions instead.
package outbox
