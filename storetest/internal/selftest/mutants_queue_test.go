package selftest

import (
	"context"
	"errors"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/trigger"
)

type (
	recordAll = occurrence.RecordOccurrences
	claiming  = occurrence.ClaimOccurrences
	settled   = occurrence.Settled
)

// eachRecord returns a fault that changes what is recorded.
func eachRecord(change func(r *occurrence.Record)) fault {
	return sends(func(_ *broken, r *recordAll) {
		for i := range r.Records {
			change(&r.Records[i])
		}
	})
}

// currentLease returns the lease under which an occurrence is claimed now, whoever asks.
func currentLease(b *broken, scope countersign.Scope, l occurrence.Lease) occurrence.Lease {
	o, err := b.Backend.ReadOccurrence(context.Background(), occurrence.ReadOccurrence{Scope: scope, ID: l.ID})
	if err == nil && o.State == occurrence.InProgress {
		l.Epoch, l.Worker = o.Epoch, ""
	}
	return l
}

func (b *broken) EraseOccurrence(ctx context.Context, r occurrence.EraseOccurrence) (settled, error) {
	return through(ctx, b, r, b.Backend.(occurrence.Eraser).EraseOccurrence)
}

func (b *broken) WakeOccurrence(ctx context.Context, r occurrence.WakeOccurrence) (settled, error) {
	return through(ctx, b, r, b.Backend.(occurrence.Waker).WakeOccurrence)
}

func (b *broken) FindUniqueKey(ctx context.Context, r occurrence.FindUniqueKey) (string, error) {
	return through(ctx, b, r, b.Backend.(occurrence.KeyFinder).FindUniqueKey)
}

var queueMutants = []mutant{
	// Triggers and records.
	{"a name makes a revision", inQueues, returns(func(_ *broken, r trigger.RegisterTriggers, res *trigger.Registered, _ *error) {
		for i := range res.Revisions {
			if r.Triggers[i].Name == "Zweiter" {
				res.Revisions[i]++
			}
		}
	})},
	{"a default schema replaces another one", inQueues + " concurrency/registrations_are_linearizable", sends(func(_ *broken, r *trigger.RegisterTriggers) { r.KeepExisting = false })},
	{"forgets names of triggers", inQueues, sends(func(_ *broken, r *trigger.RegisterTriggers) {
		for i := range r.Triggers {
			r.Triggers[i].Name = ""
		}
	})},
	{"says that known work is new", inQueues, returns(func(_ *broken, _ recordAll, res *[]occurrence.Recorded, _ *error) {
		for i := range *res {
			(*res)[i].AlreadyRecorded = false
		}
	})},
	{"takes another payload for the same", inQueues, returns(func(_ *broken, r recordAll, res *[]occurrence.Recorded, _ *error) {
		for i, one := range *res {
			if model.Is[*occurrence.IDConflictError](one.Err) {
				(*res)[i] = occurrence.Recorded{ID: occurrence.ID(r.Scope, r.Records[i].Trigger, r.Records[i].IdempotencyID), AlreadyRecorded: true}
			}
		}
	})},
	{"one refused record refuses all", inQueues, returns(func(_ *broken, _ recordAll, res *[]occurrence.Recorded, err *error) {
		for _, one := range *res {
			if one.Err != nil && len(*res) > 1 {
				*res, *err = nil, one.Err
				return
			}
		}
	})},
	{"work is due at once", inQueues, eachRecord(func(r *occurrence.Record) { r.NotBefore = r.NotBefore.AddDate(-100, 0, 0) })},
	{"ignores priorities", inQueues, eachRecord(func(r *occurrence.Record) { r.Priority = 0 })},
	{"ignores order keys", inQueues + " fixtures/order queues/backlog_of_an_order_key_holds_up_no_others", eachRecord(func(r *occurrence.Record) { r.OrderKey = "" })},
	{"forgets the kind", inQueues + " queues/startup_and_shutdown_are_recorded_once", eachRecord(func(r *occurrence.Record) { r.Kind = "" })},

	// Claims and leases.
	{"claims one too many", inQueues, sends(func(_ *broken, r *claiming) { r.Max = max(r.Max, 1) + 1 })},
	{"claims every trigger", inQueues, sends(func(_ *broken, r *claiming) { r.Triggers = nil })},
	{"every lease is a minute", inQueues, sends(func(_ *broken, r *claiming) { r.Lease = 0 })},
	{"the first attempt is the only one", inQueues, returns(func(_ *broken, _ claiming, res *[]occurrence.Claimed, _ *error) {
		for i := range *res {
			(*res)[i].Attempt = 1
		}
	})},
	{"a late worker renews the lease of another one", inQueues, sends(func(b *broken, r *occurrence.RenewLease) { r.Lease = currentLease(b, r.Scope, r.Lease) })},
	{"a late worker completes the work of another one", inQueues + " fixtures/delivery concurrency/takeovers_are_linearizable", sends(func(b *broken, r *occurrence.CompleteOccurrence) { r.Lease = currentLease(b, r.Scope, r.Lease) })},
	{"a late worker fails the work of another one", inQueues, sends(func(b *broken, r *occurrence.FailOccurrence) { r.Lease = currentLease(b, r.Scope, r.Lease) })},
	{"a late worker releases the work of another one", inQueues, sends(func(b *broken, r *occurrence.ReleaseOccurrence) { r.Lease = currentLease(b, r.Scope, r.Lease) })},
	{"only the epoch counts", inQueues, sends(func(_ *broken, r *occurrence.CompleteOccurrence) { r.Lease.Worker = "" })},
	{"a repeated completion is an error", inQueues + " concurrency/ends_of_attempts_are_linearizable", returns(func(_ *broken, r occurrence.CompleteOccurrence, res *settled, err *error) {
		if res.Already {
			*res, *err = settled{}, &occurrence.LeaseLostError{Lease: r.Lease, Current: r.Lease.Epoch, State: occurrence.Completed}
		}
	})},
	{"hopeless work is tried again", inQueues, sends(func(_ *broken, r *occurrence.FailOccurrence) { r.Never = false })},
	{"forgets why it failed", inQueues, sends(func(_ *broken, r *occurrence.FailOccurrence) { r.Error = "" })},
	{"a release counts as a failure", inQueues, instead(func(ctx context.Context, b *broken, r occurrence.ReleaseOccurrence, _ func(occurrence.ReleaseOccurrence) (any, error)) (any, error) {
		return b.Backend.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: r.Scope, Lease: r.Lease})
	})},
	{"two workers get the same", "queues/work_has_one_worker_at_a_time concurrency/claims_are_linearizable", returns(func(b *broken, _ claiming, res *[]occurrence.Claimed, _ *error) {
		if last, ok := b.data.get("claimed").([]occurrence.Claimed); ok && len(*res) == 0 {
			*res = last
		}
		b.data.put("claimed", *res)
	})},
	{"goes by the schema that a handle has seen first", "queues/records_see_the_revisions_of_other_processes", sends(func(b *broken, r *occurrence.RecordOccurrences) {
		ctx := context.Background()
		if first, isCached := b.local.Load().(trigger.Trigger); isCached {
			_, _ = b.Backend.RegisterTriggers(ctx, sample.RegisterTriggers(first))
		} else if all, _ := b.Backend.ReadTriggers(ctx, trigger.ReadTriggers{EventStore: r.Scope.EventStore}); len(all) > 0 {
			b.local.Store(trigger.Trigger{ID: all[0].ID, Schema: all[0].Schema})
		}
	})},
	{"does not wait for work", "queues/waiting_workers_are_woken", sends(func(_ *broken, r *claiming) { r.Wait = 0 })},
	{"loses the priority of delayed work", "queues/much_delayed_work_keeps_its_order", eachRecord(func(r *occurrence.Record) {
		if !r.NotBefore.IsZero() {
			r.Priority = 0
		}
	})},
	{"observers see delayed work as due", "queues/observers_see_each_change", returns(func(_ *broken, _ occurrence.ObserveOccurrences, res *occurrence.Snapshot, _ *error) {
		for i := range res.Occurrences {
			res.Occurrences[i].DueAt = res.Now
		}
	})},
	{"knows the first queue only", "queues/worker_of_an_event_store_finds_every_queue", sends(func(_ *broken, r *claiming) {
		if r.Scope.Namespace == "" && !r.Scope.Application {
			r.Scope = sample.Shop.Scope()
		}
	})},
	{"has no order keys among many triggers", "queues/queue_with_many_triggers_follows_the_contract", eachRecord(func(r *occurrence.Record) { r.OrderKey = "" })},
	{"has no priorities among queues", "queues/queues_take_turns", eachRecord(func(r *occurrence.Record) { r.Priority = 0 })},
	{"misses the timers of many queues", "queues/due_jobs_are_found_among_many_queues", returns(func(_ *broken, _ claiming, res *[]occurrence.Claimed, _ *error) {
		*res = slices.DeleteFunc(*res, func(job occurrence.Claimed) bool { return !job.NotBefore.IsZero() })
	})},
	{"an order key stops after a quarantine", "queues/order_key_goes_on_however_a_job_ends", returns(func(_ *broken, _ claiming, res *[]occurrence.Claimed, _ *error) {
		*res = slices.DeleteFunc(*res, func(job occurrence.Claimed) bool { return job.IdempotencyID == "6" })
	})},
	{"ignores the order keys of a transaction", "queues/order_key_is_worked_while_it_grows", sends(func(b *broken, r *recordAll) {
		for i := range r.Records {
			if b.outside != nil {
				r.Records[i].OrderKey = ""
			}
		}
	})},
	{"loses the last ticks of many schedules", "queues/many_schedules_tick_once", returns(func(_ *broken, _ occurrence.ListOccurrences, res *occurrence.Page, _ *error) {
		res.Occurrences = res.Occurrences[:min(len(res.Occurrences), 32)]
	})},

	{"a claim that waits quarantines nothing", "queues/waiting_claim_quarantines_on_a_full_trigger", sends(func(_ *broken, r *claiming) {
		if r.Wait > 0 {
			r.Triggers = []string{"nothing"}
		}
	})},
	{"the global id is the job's", "queues/global_ids_differ_between_databases_only", returns(func(_ *broken, _ claiming, res *[]occurrence.Claimed, _ *error) {
		for i, job := range *res {
			(*res)[i].GlobalID = job.ID
		}
	})},

	// What operators do and see.
	{"a cancellation frees the order key", "queues/cancelled_job_is_told_and_does_not_overlap fixtures/order", sends(func(b *broken, r *occurrence.CancelOccurrence) {
		job, _ := b.Backend.ReadOccurrence(context.Background(), occurrence.ReadOccurrence{Scope: r.Scope, ID: r.ID})
		_, _ = b.Backend.ReleaseOccurrence(context.Background(), occurrence.ReleaseOccurrence{Scope: r.Scope, Lease: occurrence.Lease{ID: r.ID, Epoch: job.Epoch}, Delay: occurrence.MaxLease})
	})},
	{"erasing a job only cancels it", "queues/erased_job_is_empty_and_never_runs", instead(func(ctx context.Context, b *broken, r occurrence.EraseOccurrence, _ func(occurrence.EraseOccurrence) (any, error)) (any, error) {
		return b.Backend.CancelOccurrence(ctx, occurrence.CancelOccurrence(r))
	})},
	{"retries what is not quarantined", inQueues, returns(func(_ *broken, _ occurrence.RetryQuarantined, _ *settled, err *error) {
		if model.Is[*occurrence.NotQuarantinedError](*err) {
			*err = nil
		}
	})},
	{"cancels what has ended", inQueues, returns(func(_ *broken, _ occurrence.CancelOccurrence, _ *settled, err *error) {
		if model.Is[*occurrence.FinishedError](*err) {
			*err = nil
		}
	})},
	{"forgets who has cancelled", inQueues, returns(func(_ *broken, _ occurrence.ListOccurrences, res *occurrence.Page, _ *error) {
		for i := range res.Occurrences {
			res.Occurrences[i].CancelledBy = occurrence.Act{}
		}
	})},
	{"a pause has no effect", inQueues, sends(func(_ *broken, r *occurrence.ConfigureTrigger) { r.Pause = false })},
	{"tries for ever", inQueues + " fixtures/failure", sends(func(_ *broken, r *occurrence.ConfigureTrigger) { r.AttemptLimit *= 1000 })},
	{"allows any number of leases", inQueues + " queues/work_has_one_worker_at_a_time", sends(func(_ *broken, r *occurrence.ConfigureTrigger) { r.LiveLeases *= 1000 })},
	{"leases of a dead worker stay", inQueues, instead(func(context.Context, *broken, occurrence.ExpireWorker, func(occurrence.ExpireWorker) (any, error)) (any, error) {
		return 0, nil
	})},
	{"prunes what is new", inQueues, sends(func(_ *broken, r *occurrence.PruneOccurrences) { r.Age = 0 })},
	{"does not find receipts", inQueues, returns(func(_ *broken, _ occurrence.ReadOccurrence, res *occurrence.Occurrence, _ *error) { res.Receipts = nil })},
	{"ticks of schedules get lost", "queues/schedules_record_each_tick_once", returns(func(_ *broken, _ occurrence.ListOccurrences, res *occurrence.Page, _ *error) {
		res.Occurrences = res.Occurrences[min(len(res.Occurrences), 1):]
	})},
	{"a page begins too late", "queues/pages_have_everything_once", returns(func(_ *broken, r occurrence.ListOccurrences, res *occurrence.Page, _ *error) {
		if r.After != "" && len(res.Occurrences) > 0 {
			res.Occurrences = res.Occurrences[1:]
		}
	})},
	{"follow-up work survives a rollback", "queues/follow_up_work_commits_with_its_transaction", fault{
		call: func(ctx context.Context, b *broken, req any, next next) (any, error) {
			if _, ok := req.(recordAll); ok && b.outside != nil {
				b.data.put("follow-up", req)
			}
			return next(ctx, req)
		},
		atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
			err := b.handle.Atomically(ctx, func(ctx context.Context, tx store.Backend) error { return body(ctx, b.within(tx)) })
			if r, ok := b.data.get("follow-up").(recordAll); ok && errors.Is(err, model.ErrBody) {
				_, _ = b.Backend.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: r.Scope.EventStore, Triggers: []trigger.Trigger{sample.AnyPayload("send")}})
				_, _ = b.Backend.RecordOccurrences(ctx, r)
			}
			return err
		},
	}},
}
