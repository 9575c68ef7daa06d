// Package outbox leases the effects of owners to relays, and records what became of them. It also stores the messages of
// [relay.Send], as the effects of reserved owners.
//
// A commit leaves a mark: a row that says that an owner may have an effect of some kind to publish, from some time on. A claim
// first looks for due marks and leases without a transaction (search.go). Then it locks those owners, deletes their marks and
// writes their leases (lease.go). A settlement records the receipts with the batch of package ownerrows, and decides which relay
// can claim the owner next (settle.go). Beside an old snapshot, claims skip the entries of deleted marks and leases (shortcut.go).
// Idle claims stop their reads before distant timers: see horizon.go.
// Relays that keep choosing the same owners read larger pages: see contention.go.
// An owner that is locked whenever a claim comes is waited for: see busy.go. An operator can end the delay after a failure: see delay.go.
//
// Invariants:
//
//   - An owner's row is locked for every send, claim and settlement, so they have one order with its commits.
//   - An owner with queued effects has a mark or a lease, by which relays find it: see routing.go.
//   - One relay at a time holds an owner, and gets its queued effects in order, whatever their kinds. Receivers expect that order, so
//     relays for different kinds wait for each other.
//   - An effect whose relays keep dying gets its lease only when no other is running: see [Isolation].
//   - A reserved owner has the messages of one key, or one message without a key: see send.go. It takes no commits, is never
//     in the feed, and can be deleted when it has no messages left: see reserved.go.
//   - An owner can't be erased while it has a queued or parked effect, or a timer that is due: see [CheckErasable].
//
// The decisions are in relay/rules and rules.go. Package engine has an alias of [Relays], so its exported methods are public.
// Other packages of the engine get functions instead.
package outbox
