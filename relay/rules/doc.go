// Package rules decides what a store writes for the requests of package [github.com/countersign/countersign/relay].
// It is only for authors of backends.
//
// Start with [OwnerLease.Claim], which gives an owner's effects to a relay, and [Settle], which applies the relay's results. Both
// are pure functions:
//
//	lease = lease.Claim(req, effects, now)
//
// The guide is docs/core/backends.md.
//
// # An adapter for relays
//
// A relay needs the two methods of relay.Store, which also has the name store.EffectStore. The example is
// relay_claims.go and relay.go in examples/sqlstore. Don't publish from ReadPending instead: without a lease, every
// process publishes every effect.
//
// Besides the owners, you store:
//
//   - A rules.OwnerLease for each owner, whole. An owner that was never claimed has the zero value. Never delete it.
//   - The store's time of the commit with each effect, and whether the effect is parked.
//   - A random id of the database, which never changes.
//
// An effect is due if it has no receipt, is not parked, and its NotBefore is not after now. An owner's due effects are
// in the order of durable.ComparePending. A relay serves a kind if the request's Kinds has it, or is empty.
//
// # Claim effects
//
// An owner waits if the relay serves the kind of its first due effect, and its lease's At is not after now.
// ClaimEffects leases up to Owners of these, where 0 means 1. If your store's clock can be set back, also let an owner
// wait if lease.IsAhead(now). Otherwise a clock that was far ahead holds up that owner until it has caught up, as it
// does in the example.
//
// If a claim leases no owner, try again until the request's Wait has passed, and hold no lock meanwhile.
//
// Take first the owners that have waited longest: since their lease's At, or without a lease, since the commit of that
// effect. If KindLimits is not nil, first choose the kind for each owner, so that one kind's backlog hides no other:
//
//   - A kind's room is its limit, minus the owners of that kind that this claim has taken. A kind without an entry has
//     the limit Owners, and so has one with a higher limit.
//   - Take an owner of the kind with the most room. In a tie, a kind without an entry wins. A kind without room gets no
//     owner.
//
// Then lock each chosen owner, read its lease and its due effects under that lock, and take these steps:
//
//  1. Set lease = lease.Begin(first), where first is the first due effect.
//  2. If lease.IsExhausted(req.AttemptLimit), park that effect with lease.Reason(), and go back to step 1 with the next
//     one. If there is none, or the relay doesn't serve its kind, or that kind has no room, store the lease and go on
//     with another owner.
//  3. Take at most lease.Limit(first, req) due effects. Stop before the first one whose kind the relay does not serve.
//  4. Set lease = lease.Claim(req, effects, now), and store it.
//  5. Return a relay.Claimed with the owner and lease.Epoch. Its AskedAt is time.Now() from before you read the store's
//     time, even if the store has another clock.
//
// Each effect becomes a relay.Publication, whose Trace and Label stay empty:
//
//   - ID: rules.PublicationID of the database's id, the owner and the effect's id.
//   - Owner, Effect, CommittedAt: as stored.
//   - Attempt: lease.Attempts after step 4 for the first effect, and 1 for the others.
//   - Repeated: lease.IsRepeated(effect).
//
// You may ignore the request's SeparateSuspects, and the suite's summary then says so. An effect that kills its process
// then also uses up the attempts of the effects that are published beside it, so healthy ones can be parked with it.
// You may also ignore its limit on the bytes of payloads. The relay then needs more memory for a backlog of large
// payloads.
//
// # Settle effects
//
// SettleEffects locks the owner, and takes all these steps in one transaction:
//
//  1. Call rules.Settle with the stored lease, and with the effect that Failed or Interrupted names, or else the zero
//     effect. Return its error before you write anything. For an unknown owner, pass a nil lease.
//  2. For each result whose effect exists and has no receipt, call DecideReceipt of durable/rules with the owner's
//     current fence, and write its plan. The receipt's ID and EffectID are both the effect's id. Its payload has no
//     bytes, and 1 as both versions.
//  3. If that rule refuses the receipt, the application has used its id for another one. Park the effect, and go on.
//  4. If the request has Park, and the effect Failed has no receipt, park it with the new lease's LastError.
//  5. If the request has Failed, and no due effect is left, set the new lease's At to now. The owner's next effect then
//     doesn't wait for a retry.
//  6. Store the new lease.
//
// # Retry a parked effect
//
// A parked effect stays pending, so ReadPending lists it, and RecordReceipt ends it. To retry it, store
// lease.Retry(effect) and remove its parked mark. The example calls Retry already when it parks an effect, so an
// operator needs only one statement:
//
//	DELETE FROM parked_effects WHERE owner = $1 AND effect = $2
package rules
