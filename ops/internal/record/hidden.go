package record

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/ops/internal/tenancy"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
)

// HidesRecord reports whether a record belongs to somebody whom the wrapper hides. That is one of these:
//
//   - A tenant that has queues, none of which the wrapper shows. A call belongs to the tenant of its job.
//   - An owner that the wrapper's LoadOwner withholds. Its effects are always hidden, and its partitions of projections
//     are once a queue is.
//
// The result is false for a record without a tenant, for one that does not exist, and for a malformed subject.
//
// The console, the list of calls and the status ask this rule. Nothing else may: a program can leave out a queue only
// to shorten its lists, and its own decisions must still reach that tenant's records. An erasure by a job's id takes
// the job even in the console, or it would say "complete" and leave the payload.
func (v *View) HidesRecord(ctx context.Context, s countersign.Subject) (bool, error) {
	kind, names, _ := s.Parse() // a malformed subject has no kind
	if kind == "" || kind == countersign.MessageSubject || port.IsUnwrapped(v.DB) {
		return false, nil
	}
	limit, err := v.readTenantLimit(ctx)
	if err != nil {
		return false, err
	}
	if kind == countersign.EffectSubject { // a wrapper can hide its owner without hiding a queue
		return v.hidesEffect(ctx, limit, names[0], names[1])
	}
	if !limit.IsLimited {
		return false, nil
	}
	switch kind {
	case countersign.JobSubject:
		place, err := v.FindJob(ctx, names[0])
		return place != nil && limit.LeavesOut(place.Scope.Namespace), err
	case countersign.DeliverySubject:
		return v.hidesDelivery(ctx, limit, names[0])
	case countersign.OwnerSubject:
		return v.hidesOwnerOrKey(ctx, limit, names[0])
	case countersign.PartitionSubject:
		observer, source := ObserverOf(names), names[4]
		if projection.IsKey(observer) && source != "" {
			return v.hidesOwnerOrKey(ctx, limit, source)
		}
		return limit.LeavesOut(TenantOf(observer)), nil
	default: // a job kind or a schedule
		return limit.LeavesOut(names[1]), nil
	}
}

func (v *View) hidesEffect(ctx context.Context, limit *tenancy.Limit, owner, id string) (bool, error) {
	if limit.IsLimited {
		e, err := v.ReadEffect(ctx, owner, id)
		if IsGone(err) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		if limit.LeavesOut(e.Origin.Tenant) {
			return true, nil
		}
	}
	if reserved.IsOwner(owner) {
		return false, nil
	}
	return v.withholdsOwner(ctx, owner)
}

// withholdsOwner is [View.HidesOwner], but it also takes a refusal of the library's own kind for an answer. Otherwise
// such a wrapper would make the overview fail.
func (v *View) withholdsOwner(ctx context.Context, owner string) (bool, error) {
	isHidden, err := v.HidesOwner(ctx, owner)
	if errors.Is(err, countersign.ErrRefused) {
		return true, nil
	}
	return isHidden, err
}

// hidesOwnerOrKey also knows the owners that carry the messages of relay.Send, whose ids contain the keys. Tenants can
// share a key, so such an owner is hidden if all of its first 1,000 messages are.
func (v *View) hidesOwnerOrKey(ctx context.Context, limit *tenancy.Limit, owner string) (bool, error) {
	if !reserved.IsOwner(owner) {
		return v.withholdsOwner(ctx, owner)
	}
	messages, err := v.DB.ListEffects(ctx, relay.ListEffects{Owner: owner, Limit: MostOfOneRead})
	for _, m := range messages {
		if !limit.LeavesOut(m.Origin.Tenant) {
			return false, nil
		}
	}
	return len(messages) > 0, err
}

// hidesDelivery knows the two kinds of deliveries that have a tenant: the calls of jobs, and the rows of new_jobs.
func (v *View) hidesDelivery(ctx context.Context, limit *tenancy.Limit, key string) (bool, error) {
	if _, _, isCall := jobstep.ParseCallKey(key); !isCall {
		rows, err := v.readNewJobs(ctx, []string{key})
		return limit.LeavesOut(rows[key].Scope.Namespace), err
	}
	call, err := v.DB.GetEvidence(ctx, key)
	if err != nil {
		return false, err
	}
	isHidden, err := v.HiddenCalls(ctx, []ack.Record{call})
	return isHidden[key], err
}

// HiddenCalls is [View.HidesRecord] for records of the ledger that are read already, by their keys. It takes one read
// for all of them, because the record of a call has the address of its job.
func (v *View) HiddenCalls(ctx context.Context, records []ack.Record) (map[string]bool, error) {
	var calls []ack.Record
	for _, r := range records {
		if _, _, isCall := jobstep.ParseCallKey(r.Key); isCall {
			calls = append(calls, r)
		}
	}
	reader, canTell := v.Reader.(inspect.DoubtReader)
	if !canTell || len(calls) == 0 {
		return nil, nil
	}
	limit, err := v.readTenantLimit(ctx)
	if err != nil || !limit.IsLimited {
		return nil, err
	}
	queues, err := reader.ReadQueuesOfCalls(ctx, calls)
	isHidden := map[string]bool{}
	for key, queue := range queues {
		isHidden[key] = limit.LeavesOut(queue.Namespace)
	}
	return isHidden, err
}

// HidesFromConsole is [View.HidesRecord] in a request of the console. For other callers it is false, and reads nothing.
func (v *View) HidesFromConsole(ctx context.Context, s countersign.Subject) (bool, error) {
	if v.Console == nil {
		return false, nil
	}
	return v.HidesRecord(ctx, s)
}

// RequireShown returns [ErrUnknown] for a record that [View.HidesFromConsole] hides.
func (v *View) RequireShown(ctx context.Context, s countersign.Subject) error {
	isHidden, err := v.HidesFromConsole(ctx, s)
	if err == nil && isHidden {
		return v.UnknownError(s)
	}
	return err
}

// ConsoleItems returns the items without those that [View.HidesFromConsole] hides.
func (v *View) ConsoleItems(ctx context.Context, items []model.Item) ([]model.Item, error) {
	shown := make([]model.Item, 0, len(items))
	for _, i := range items {
		// Lists and searches return only jobs of the tenants that are shown. A check would look for each in all queues.
		if KindOf(i.Subject) == countersign.JobSubject {
			shown = append(shown, i)
			continue
		}
		isHidden, err := v.HidesFromConsole(ctx, i.Subject)
		if err != nil {
			return nil, err
		}
		if !isHidden {
			shown = append(shown, i)
		}
	}
	return shown, nil
}
