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
