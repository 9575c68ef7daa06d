// Package rules decides what a store writes for the requests of package [github.com/countersign/countersign/occurrence].
// It is only for authors of backends.
//
// Start with [CheckRequest], [DecideRecord], [DecideClaimFrom] and [DecideComplete], which take a job through its life. The rules
// are pure functions. The store reads an [Item] in a transaction, calls a rule, and writes the item that it returns:
//
//	decision, err := rules.DecideComplete(item, req, now)
//
// now is the store's time, in UTC and cut to microseconds. Store an [Item] and a [TriggerState] whole, for example as JSON, because
// later releases add fields to them.
//
// The guide is docs/core/backends.md, and examples/mapstore has a whole queue. Package
// [github.com/countersign/countersign/store/engine] calls the rules for every backend.
//
// # An adapter for jobs
//
// The example is examples/sqlstore/jobs.go. A queue takes only the jobs of registered triggers, so it also needs the
// two methods of store.TriggerStore. You store three kinds of records:
//
//   - Each revision of a trigger, as a trigger.Definition.
//   - Each job, as a rules.Item. Store it whole, for example as JSON, and copy the fields that you search by into
//     columns.
//   - A rules.TriggerState for each trigger in each queue, also whole.
//
// Each method has its rule:
//
//   - RegisterTriggers: DecideRegistration of trigger/rules.
//   - ReadTriggers: no rule. Return all revisions of the trigger with the id, or without an id, the newest revision of
//     each.
//   - RecordOccurrences: CompileTrigger, and for each record Trigger.Prepare and DecideRecord. You set the new job's
//     Number and Cause. Take the number from a counter, because it must keep growing after DropNamespace has deleted
//     jobs.
//   - ClaimOccurrences: DecideClaimFrom. If it claims nothing, try again until the request's Wait has passed.
//   - RenewLease: DecideRenew.
//   - CompleteOccurrence: DecideComplete.
//   - FailOccurrence: DecideFail, with the AttemptLimit in the trigger's state.
//   - ReleaseOccurrence: DecideRelease, likewise. Pass it the whole request, whose Setback keeps an outage from
//     counting as a postponement.
//   - ReadOccurrence: Item.Public. If you have receipts, add those of the job.
//
// An empty scope or event store stands for that of countersign.DefaultScope(). A claim whose scope has only an event
// store is for all its queues. If the request's queue has no job with the id, return an
// *occurrence.UnknownOccurrenceError.
//
// # Optional features
//
// Begin each method of the queue with [CheckRequest] and the features that you support, in place of the request's
// Check. It refuses a request that needs any other feature with a *store.UnsupportedError, which Worker.Run returns
// too. For each feature, you add this:
//
//   - [OrderKeys]: the waiting and running jobs of each key, also those that are not due, for [DecideClaimFrom].
//     With your own lanes, also call [AreAttemptsUnlimited] for each job that you claim.
//   - [UniqueKeys], also for debouncing: a look-up by the key, with [Item.HoldsUniqueKey], Replace and Succeed.
//   - [KeysUntilEnded], in addition to UniqueKeys: a look-up of the key's latest job, which makes the record a
//     duplicate while it is waiting or in progress.
//   - [GivingUp], for OnGiveUp: a compensating job for each quarantined one, and your own lanes for [DecideClaim].
//   - [ClosingGivenUp], in addition to GivingUp: [DecideClose] for the quarantined job, in the commit of a completion
//     that has ClosesGivenUp.
//   - [NamedLimits]: the counts of the limits, and your own lanes for DecideClaim.
//
// A claim that quarantines a key's first job goes on with its successor. So either give DecideClaimFrom all jobs of the
// key, or avoid loading a long backlog and read again after each quarantine, as the example's claims.go does.
//
// Only waiting and running jobs hold up their order key. Don't list the states that free it, because you could miss
// Cancelled: a handler can discard its job even if your queue has no occurrence.Operations.
package rules
