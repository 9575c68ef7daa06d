package ops

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/erasure"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/store"
)

// An ErasureQuery says whose records [PlanErasure] looks for. See [model.ErasureQuery] for the fields.
type ErasureQuery = model.ErasureQuery

// An ErasurePlan lists the records that still have data of an id. See [model.ErasurePlan] for the fields.
type ErasurePlan = model.ErasurePlan

// An ErasureRecord is a record of an [ErasurePlan]. See [model.ErasureRecord] for the fields.
type ErasureRecord = model.ErasureRecord

// An ErasureOutcome says what [EraseAll] has done. See [model.ErasureOutcome] for the fields.
type ErasureOutcome = model.ErasureOutcome

// PlanErasure finds the records that have an id, and all that they have caused: messages, deliveries and their dead letters, jobs and
// flows, schedules, owners, outbox messages and the errors of partitions. It changes nothing. Show the plan, and pass it to [EraseAll].
// It is for records without a data subject: prefer [EraseDataSubject].
//
// A record is taken because it has the id, or because a stored cause leads to it. "customer-7" never takes "customer-70", or a job kind
// or a handler with that name. Causes are only followed downwards, so the other jobs of a batch are not taken either. Under a key that
// people share, single outbox messages are taken, and with each of them what a consumer has stored under the id of its publication.
//
// A flow that is cancelled or being undone has an Obstacle until it has ended.
//
// A payload is never a reason to erase. A scan only lists the dead letters that have the id in their content, and the outbox
// messages that have it in their payload and to which no cause leads: see [DecideErasure].
//
// Retention can delete a job or an outbox message that is the only link to a record, which the search then misses. Once retention has
// run on those, [ErasurePlan].Unknown says so. An erasure by data subject does not depend on links.
//
// An id of digits only gets a warning if its erasure would end unfinished work, because an order can have the same number as a customer.
// An id that names a tenant gets a warning, and its erasure is not complete while that tenant has work: see [EraseTenant].
//
// White space around the id is removed, with a warning, unless a record has the id with it. A tenant that the store does not know, and
// the subject of a record in the place of an id, are a [*countersign.MalformedError].
//
// On a store that is not built on package engine, a scan is a [*store.UnsupportedError].
func PlanErasure(ctx context.Context, db store.Backend, q ErasureQuery) (ErasurePlan, error) {
	if err := check(ctx, db); err != nil {
		return ErasurePlan{}, err
	}
	return erasure.NewPlan(ctx, storeOf(db), q)
}

// EraseAll erases the records of a plan that have no Obstacle, and then looks again. Of d it needs only the Operator and the Reason, and
// of the plan's records only the Subject, the Obstacle and the Contents.
// Each record gets an entry in the audit log. Named limits forget the id as a key,
// and the keys of the erased jobs, unless other jobs still use them.
//
// A name that has the id only as a part can be somebody else's, as "acme-north" is for "acme". Such records and what they have caused
// stay, with an Obstacle, unless you confirm the plan: set the Seen of d to that of the plan. Any other Seen is a
// [*countersign.MalformedError]. A job can erase an id that it has itself: pass its handler's context, and see [ErasureOutcome].Caller.
//
// It searches again before it begins, so the plan may be old. It touches no record that the plan lacks. A record also stays if it is the
// only link to one that stays, so that a later search finds both. For the same reason you can call EraseAll again after an error or a
// crash, with the same plan or a new one: it finds the rest, and does nothing twice.
//
// The plan says what lies under each owner and outbox key. If that has changed since, nothing is erased, and the outcome
// is not complete.
//
// Only a scan follows all causes. So for a plan without Scan, EraseAll first scans, for at most 10 seconds. What only the scan finds
// remains, with the records that lead to it. If the scan takes longer, the erasure keeps each record that may be such a link, and is
// not complete.
//
// progress is called after each record with the number of erased ones, and can be nil. If it returns false, EraseAll stops.
//
// If the outcome is not complete, or records with data are left alone, EraseAll logs a warning to [log/slog.Default]. The line has
// counts, but neither the id nor the names of records. Nothing is logged after an error, or if progress has stopped the erasure.
//
// If the id has more records than the plan's limit, the error is a [*countersign.LimitError], and nothing is erased. After any other
// error, the outcome has the number of records that were erased until then.
func EraseAll(ctx context.Context, db store.Backend, d Decision, plan ErasurePlan, progress func(erased int) bool) (ErasureOutcome, error) {
	if err := check(ctx, db); err != nil {
		return ErasureOutcome{}, err
	}
	return erasure.Erase(ctx, storeOf(db), d, plan, progress)
}

// DecideErasure decides about records that the erasure of an id has listed: those in [ErasurePlan].LeftAlone that MayHaveData. q is the
// query of that plan. With the action [Erase] it erases the records. With [Keep] it notes that they are somebody else's, and erasures
// with the same id and tenant no longer list them, unless their content changes. Each record gets an entry in the audit log. Of d it
// needs only the Action, the Operator, the Reason and DryRun.
//
// It searches as [EraseAll] does, once for all subjects. Afterwards, erase the id again: a record that was the only link to a listed one
// has waited for the decision. You can still erase a record that was kept.
//
// If a subject is not listed, or can't be erased now, the error matches [countersign.ErrRefused] and says why, and nothing is changed.
// After an error of the database, some records can be decided already, and a new plan lists the others.
func DecideErasure(ctx context.Context, db store.Backend, d Decision, q ErasureQuery, subjects ...countersign.Subject) error {
	if err := check(ctx, db); err != nil {
		return err
	}
	return erasure.Decide(ctx, storeOf(db), d, q, subjects)
}

// A DataSubjectErasure says what [EraseDataSubject] has done, or would do. See [model.DataSubjectErasure] for the fields.
type DataSubjectErasure = model.DataSubjectErasure

// DataSubjectRecords counts the records of a data subject. See [model.DataSubjectRecords] for the fields.
type DataSubjectRecords = model.DataSubjectRecords

// A FlowNotUndone is a flow that an erasure ends with steps that are not undone. See [model.FlowNotUndone] for the fields.
type FlowNotUndone = model.FlowNotUndone

// RecordsWithoutSubject is a result of [ListWithoutSubject]. See [model.RecordsWithoutSubject] for the fields.
type RecordsWithoutSubject = model.RecordsWithoutSubject

// EraseDataSubject erases exactly the records that carry a data subject: see [github.com/countersign/countersign.WithDataSubject]. It
// matches no names, times or payloads. Call it until the result IsComplete. It can't be taken back.
//
// It removes the subject's schedules, cancels its jobs and flows without undoing or compensating anything, and discards
// its unpublished messages of relay.Send. Then it deletes payloads, steps, answers, errors, outbox messages and dead
// letters. The subject's owners go last, with their timers, when none of its work is left that could command them. The
// ids of jobs, messages and owners stay, so that no work is repeated, and so does a call in doubt, without its data.
//
// It waits for a flow that is cancelled or being undone, for its children and for its clean-up. It also waits for the
// jobs, flows and outbox messages that an undo or a clean-up has caused, unless they are not due for over a week. All
// other flows end at once, and NotUndone has those with steps that are not undone.
//
// An owner or a schedule is the subject's only if the program says so, in durable.Machine or in
// occurrence.ScheduleOptions. The others that the subject's work has created are listed in LeftAlone, and block nothing.
// Events are untouched.
//
// The erasure is not complete while a handler or a relay still works on one of the records, while an owner waits for the
// publication of one, or while one of the subject's owners has an effect that is due and not published.
// A job can erase its own subject: pass its handler's context, and it is spared. New work is not refused.
//
// What an observer enqueues or sends inherits the Subject of its event. The erasure cancels none of that work, because
// it can be the clean-up after the event. It lists it in Remains until it has ended, and then erases it. Work for which
// the observer's handler has named the subject itself is cancelled like any other. If an observer has enqueued the
// calling job, the erasure does not wait for younger jobs of that kind, which would wait for the caller in turn.
//
// The same holds for a job whose unique key names the subject of its context, and for the ticks of a schedule whose id
// does. Such a schedule stays in Remains until it is removed, or is set again with a DataSubject or the empty subject.
//
// Any other job with a unique key stores who has asked for it, and so does one that a projection enqueues for the
// subject's owner. Others may share such a job, so the erasure never cancels it. It waits for the job and then erases
// it, if that is no flow, is under a week old, and is due within that week. Otherwise the job is in LeftAlone, but the
// erasure first waits for a flow that is cancelled or being undone.
//
// To erase only what a dry run has shown, pass its Seen in d. If records have come or gone since, nothing is erased,
// and the error is a [*ChangedError]. A job's retry or progress is no change, but an owner's commit is.
// Records that come during the erasure are
// listed in Remains. To continue, pass the Seen of the last result. Without Seen, the erasure takes all records.
//
// Of d it needs the Operator and the Reason. A call that erases something adds one entry to the audit log, with the subject's hash and
// the counts, besides the entries of each erased owner.
// With DryRun it needs neither, and changes nothing. After an error or a crash, call it again,
// with a new Seen or none. progress is called with the number of records that it has dealt with, and can be nil.
// If it returns false, EraseDataSubject stops.
//
// For an empty subject, and for a transaction as db, the error matches [github.com/countersign/countersign.ErrMalformed]. A store that
// is not built on package engine gets a [*store.UnsupportedError], and a wrapper that hides queues a
// [*countersign.MalformedError].
func EraseDataSubject(ctx context.Context, db store.Backend, d Decision, subject string, progress func(done int) bool) (DataSubjectErasure, error) {
	if err := check(ctx, db); err != nil {
		return DataSubjectErasure{}, err
	}
	return erasure.EraseDataSubject(ctx, storeOf(db), d, subject, progress)
}

// ListWithoutSubject lists the handlers, and the kinds of jobs and outbox messages, that have records without a data subject.
// [EraseDataSubject] never touches those, so each should be shared work, or else the program has forgotten to name a subject.
//
// It reads all these records, so its time grows with the store. It needs the same store as EraseDataSubject.
func ListWithoutSubject(ctx context.Context, db store.Backend) ([]RecordsWithoutSubject, error) {
	if err := check(ctx, db); err != nil {
		return nil, err
	}
	return erasure.ListWithoutSubject(ctx, storeOf(db))
}

// A TenantErasure says what [EraseTenant] has done, or would do. See [model.TenantErasure] for the fields.
type TenantErasure = model.TenantErasure

// TenantRecords counts the records of a tenant, apart from its events. See [model.TenantRecords] for the fields.
type TenantRecords = model.TenantRecords

// EraseTenant erases a namespace, and all that its stored tenants and causes lead to. Call it until the result IsComplete: from then on,
// none of the jobs and outbox messages that it has found is run or sent. It can't be taken back. It has three phases:
//
//  1. It pauses the tenant's job kinds, cancels its jobs and flows without undoing or compensating anything, removes its schedules, and
//     discards its unpublished outbox messages. That includes the jobs that the tenant has caused in queues without a tenant,
//     which inherit it for this purpose. NotUndone has the flows with steps that are not undone.
//     It deletes the rows of new_jobs that ask for such jobs, also those that are dead letters.
//  2. When no handler or relay holds a lease for any of these, it erases the records outside of the namespace:
//     those jobs, outbox messages, answers, dead letters and the keys of named limits. Until then it returns with Remains.
//     The owners of machines with PerTenant go last, and are closed for good.
//  3. It drops the namespace, with its jobs, events and observers.
//
// A call in doubt, such as one that the erasure has interrupted, is not looked up any more. Its record stays for an operator, with the
// idempotency key and without data, and is among LeftAlone. If you need more than that key to resolve it, do so first: a dry run has it too.
//
// Others may share a job in a queue without a tenant if it has a unique key, or if a projection has enqueued it. So the
// erasure waits for it or leaves it alone, by the rule of [EraseDataSubject].
//
// Any other owner that the tenant's work has created, and any schedule that it has created in another queue, is among
// LeftAlone and goes on working.
//
// The records of other tenants stay, even if this one has caused them. Nothing is found by a name or a payload, and
// [TenantErasure].Unknown says which records that misses. Stop recording work for the tenant first: new work is not refused.
//
// Of d it needs the Operator and the Reason, which the audit log gets. With DryRun it needs neither, and changes nothing. If you set
// Seen, it must be that of a dry run for the same tenant.
//
// It reads the names and causes of all jobs and outbox messages several times, and writes in small transactions. After an error or a
// crash, call it again. progress is called after each batch with the number of records that it has stopped or erased, and can be nil.
// If it returns false, EraseTenant stops.
//
// A job of another queue can call it with its handler's context. For a job in the tenant's own queue, and for a transaction as db, the
// error is a [*countersign.MalformedError]. So it is for a wrapper that hides queues. A store that is not built on
// package engine gets a
// [*store.UnsupportedError]. A tenant without records is no error, but has a warning.
func EraseTenant(ctx context.Context, db store.Backend, d Decision, tenant countersign.Namespace, progress func(done int) bool) (TenantErasure, error) {
	if err := check(ctx, db); err != nil {
		return TenantErasure{}, err
	}
	return erasure.EraseTenant(ctx, storeOf(db), d, tenant, progress)
}
