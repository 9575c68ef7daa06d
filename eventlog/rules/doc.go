// Package rules decides what a store writes for the requests of package [github.com/countersign/countersign/eventlog].
// It is only for authors of backends.
//
// Start with [Catalog.Prepare] and [DecideAppend], which decide about an append:
//
//	prepared, err := catalog.Prepare(req)
//	plan, err := rules.DecideAppend(slice, prepared)
//
// The guide is docs/core/backends.md.
//
// All rules are pure functions. The store reads records in a transaction, calls a
// rule with them and the request, and writes the plan that the rule returns, or
// returns its error and writes nothing. The contract is part II, section 3, of
// conformance/contract.md.
//
// An append takes three steps:
//
//  1. Outside the transaction, [Catalog.Prepare] validates the events against their
//     schemas.
//  2. Inside the transaction, the store reads what [Prepared.Touch] names into a
//     [Slice]. [DecideAppend] then checks constraints, concurrency scopes and
//     numbers.
//  3. [Slice.Apply] adds the plan to the slice, so that the next append of the same
//     transaction sees it. [Slice.Changes] returns what to write for all of them.
//
// Package [github.com/countersign/countersign/store/engine] takes these steps for
// every backend.
//
// # An adapter for events
//
// store.EventStore is another name of eventlog.Store. The example begins in examples/sqlstore/events.go. Constraints
// are not optional. You store:
//
//   - The eventlog.Definitions of each event store, whole. If you keep them in memory, copy All and each Body when you
//     store or return them.
//   - For each sequence, its next number, its incarnation, and Indexed, the revision of the constraints for which its
//     claims are complete. The incarnation is a random number from 1 to 2^63-1, which you choose at the first append.
//     All three are 0 for a sequence without events.
//   - Each event, as an eventlog.Recorded.
//   - The claims of each sequence. A rules.Claim says that an event source holds a unique value. You look it up by its
//     Key() and by its UniqueValue().
//
// Use Sequence.Named() in keys and errors, because an empty name stands for the default one. Let all writes of an event
// store take one lock, so that numbers become visible in their order. Each method has its rule:
//
//   - RegisterEventTypes, RegisterConstraints: DecideEventTypes or DecideConstraints. If the plan Writes, store its
//     ApplyTo. Return its Revision, and Writes as Changed.
//   - ReadDefinitions: no rule. Check the name with countersign.CheckIdentity("event store", name). An unknown event
//     store has the zero value.
//   - AppendEvents: the steps below.
//   - ReadEvents: CheckNumber, and then NewPage with up to Limit+1 events from From and below Before that
//     Filter.Matches. Replace a Limit of 0 by eventlog.DefaultPageLimit first, and set the page's Tail and Incarnation
//     afterwards. A Before of 0 is no bound.
//   - ReadTail: no rule. Return the next number, the incarnation, and the last number that matches.
//   - AwaitEvents: CheckNumber. Poll until the next number is above From, and repeat all checks each time.
//   - DropNamespace: no rule. In one transaction, delete the namespace's sequences, events, claims and receipts, and
//     the jobs and trigger states of the queue ns.Scope(). Count them in the result. Definitions, triggers and the
//     counter of job numbers stay.
//
// # Append events
//
//  1. Call Compile with the definitions, and Catalog.Prepare with the request.
//  2. Make a rules.Slice. Revision and Constraints are the catalog's, Next and Indexed are the sequence's, Exists says
//     whether it has events, and Now is the store's time.
//  3. If the request has events, the sequence exists, and its Indexed differs from the catalog's Constraints, rebuild
//     its claims as below. Then set the slice's Indexed to Constraints.
//  4. Read what Prepared.Touch names. Pass each stored claim with one of its ClaimKeys or ClaimValues to
//     Slice.AddClaim. For each of its Scopes, find the highest event that matches scope.Filter(). If that number is at
//     least scope.Expected.From(), pass it to Slice.SetHighest.
//  5. Call DecideAppend, pass its plan to Slice.Apply, and take Slice.Changes.
//  6. If the changes' Writes is true, store their Next, Indexed and Events. Delete DeleteClaims before you insert
//     InsertClaims. The events share memory with the request.
//  7. Return the plan's Appended. After a lost commit, the error also needs the Sequence, and the first number of the
//     append as From.
//
// To rebuild the claims, delete all those of the sequence, and begin with a rules.IndexState that has only Next. Then
// repeat these steps until the state's Through has reached Next:
//
//  1. Read up to Catalog.IndexPageSize events, from the number Through on.
//  2. Add the claims that Catalog.IndexTouch names to a new, empty slice.
//  3. Call Catalog.IndexEvents with the number after the last event that you have read. It returns the next state.
//  4. Write the DeleteClaims and InsertClaims of the slice's Changes, although its Writes is false.
//
// The rebuilt claims and the new Indexed must be stored together. The example rolls both back if the append is refused,
// so the next append rebuilds again. If your store keeps the claims then, store Indexed right after the rebuild.
//
// # Refuse the feed
//
// projection.Feed() is a sequence in which a store lists the owners that have changed. Only a store with projections
// must keep it. Otherwise, return a *store.UnsupportedError from each method of eventlog.Store that gets its namespace,
// also from DropNamespace, after the request's Check. The suite's summary then says so. An empty feed fails the suite,
// because its readers would miss every owner.
package rules
