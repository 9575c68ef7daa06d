package frozen_test

import (
	"context"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
)

// claimBound is the second of a claim, and time for the other pod's own claims. It is below the usual idle limit.
const claimBound = 3 * time.Second

var (
	mail       = occurrence.Define[int]("mail", occurrence.JobOptions{Attempts: 20})
	mailID     = occurrence.ID(shop, "mail", "1")
	jobClaim   = occurrence.ClaimOccurrences{Scope: shop, Worker: "w", Max: 1, Lease: occurrence.MaxLease}
	attendance = registry.Attendance{Scope: shop, Worker: jobClaim.Worker, ID: "stream", Process: "p"}
	yearly     = occurrence.SetSchedule{
		Schedule: occurrence.Schedule{ID: "s", Trigger: "mail", Cron: "@yearly", Payload: []byte("1")},
	}
)

func (s *scene) recordJob() { must(mail.Record(s.ctx, s.db, 1, &occurrence.RecordOptions{ID: "1"})) }

func (s *scene) claimJob() occurrence.Claimed {
	s.recordJob()
	return only(s.db.ClaimOccurrences(s.ctx, jobClaim))
}

func (s *scene) completeJob() {
	must(s.db.CompleteOccurrence(s.ctx, occurrence.CompleteOccurrence{Scope: shop, Lease: s.claimJob().Lease}))
}

func (s *scene) readJob() occurrence.Occurrence {
	return must(s.books.ReadOccurrence(s.ctx, occurrence.ReadOccurrence{Scope: shop, ID: mailID}))
}

// jobs returns the function that counts the jobs in a state, or all jobs.
func (s *scene) jobs(state occurrence.State) func() int {
	return func() int {
		return len(must(s.books.ListOccurrences(s.ctx, occurrence.ListOccurrences{Scope: shop, State: state})).Occurrences)
	}
}

func (s *scene) isJobDeleted() int { return 1 - s.jobs("")() }

// isJobPruned returns 1 if at most the id of the job is left.
func (s *scene) isJobPruned() int {
	left := must(s.books.ListOccurrences(s.ctx, occurrence.ListOccurrences{Scope: shop})).Occurrences
	return oneIf(len(left) == 0 || len(left[0].Payload) == 0)
}

func (s *scene) countSchedules() int { return len(must(s.books.ListSchedules(s.ctx, shop))) }

// claimOnce returns the work of claiming the job. The same claim has taken an earlier one, and so stored its limits.
func (s *scene) claimOnce(claim occurrence.ClaimOccurrences) work {
	must(mail.Record(s.ctx, s.db, 0, nil))
	earlier := only(s.db.ClaimOccurrences(s.ctx, claim))
	must(s.db.CompleteOccurrence(s.ctx, occurrence.CompleteOccurrence{Scope: shop, Lease: earlier.Lease}))
	s.recordJob()
	var leases counter
	return work{func(ctx context.Context, db *store.Database) error {
		leases.add(len(must(db.ClaimOccurrences(ctx, claim))))
		return nil
	}, func() int { return max(leases.load(), s.readJob().Attempt) }}
}

func limitedClaim() occurrence.ClaimOccurrences {
	claim := jobClaim
	claim.Definitions = map[string]occurrence.Definition{"mail": {LiveLeases: occurrence.Unlimited}}
	claim.Limits = map[string][]occurrence.LimitDefinition{
		"mail": {{Name: "provider", LimitOptions: occurrence.LimitOptions{Concurrency: 3, PerKey: true}}},
	}
	return claim
}

func workersOf(db *store.Database) registry.Workers { return port.Of(db).Workers() }

// startFlow starts a flow that no worker runs.
func (s *scene) startFlow() flow.Ref[int] { return must(checkout.Start(s.ctx, s.db, 1, nil)) }

var jobOperations = []operation{
	{name: "RegisterTriggers", prepare: func(s *scene) work {
		s.recordJob()
		req := trigger.RegisterTriggers{EventStore: shop.EventStore, Triggers: []trigger.Trigger{{ID: "fax", Schema: []byte("true")}}}
		return request((*store.Database).RegisterTriggers, req, func() int {
			return len(must(s.books.ReadTriggers(s.ctx, trigger.ReadTriggers{EventStore: shop.EventStore}))) - 1
		})
	}},
	{name: "RecordOccurrences", prepare: func(s *scene) work { return s.recordAnother(&occurrence.RecordOptions{ID: "2"}) }},
	{name: "RecordOccurrences with keys", prepare: func(s *scene) work {
		return s.recordAnother(&occurrence.RecordOptions{UniqueKey: "cart", OrderKey: "bob"})
	}},
	{name: "ClaimOccurrences", bound: claimBound, prepare: func(s *scene) work { return s.claimOnce(jobClaim) }},
	{name: "ClaimOccurrences under a limit", bound: claimBound, prepare: func(s *scene) work {
		claim := limitedClaim()
		claim.Wait = 100 * time.Millisecond // such a claim queues for its locks
		return s.claimOnce(claim)
	}},
	{name: "RenewLease", prepare: func(s *scene) work {
		job := s.claimJob()
		renew := occurrence.RenewLease{Scope: shop, Lease: job.Lease, Length: occurrence.MaxLease}
		return request((*store.Database).RenewLease, renew, func() int { return oneIf(s.readJob().LeaseUntil.After(job.LeaseUntil)) })
	}},
	{name: "CompleteOccurrence", prepare: func(s *scene) work {
		complete := occurrence.CompleteOccurrence{Scope: shop, Lease: s.claimJob().Lease}
		return request((*store.Database).CompleteOccurrence, complete, s.jobs(occurrence.Completed))
	}},
	{name: "FailOccurrence", prepare: func(s *scene) work {
		fail := occurrence.FailOccurrence{Scope: shop, Lease: s.claimJob().Lease, Error: "no"}
		return request((*store.Database).FailOccurrence, fail, s.jobs(occurrence.Waiting))
	}},
	{name: "ReleaseOccurrence", prepare: func(s *scene) work {
		release := occurrence.ReleaseOccurrence{Scope: shop, Lease: s.claimJob().Lease}
		return request((*store.Database).ReleaseOccurrence, release, s.jobs(occurrence.Waiting))
	}},
	{name: "RetryQuarantined", prepare: func(s *scene) work {
		must(s.db.FailOccurrence(s.ctx, occurrence.FailOccurrence{Scope: shop, Lease: s.claimJob().Lease, Error: "no", Never: true}))
		retry := occurrence.RetryQuarantined{Scope: shop, ID: mailID, Operator: operator}
		return request((*store.Database).RetryQuarantined, retry, s.countActs)
	}},
	{name: "CancelOccurrence", prepare: func(s *scene) work {
		s.recordJob()
		cancel := occurrence.CancelOccurrence{Scope: shop, ID: mailID, Operator: operator}
		return request((*store.Database).CancelOccurrence, cancel, s.countActs)
	}},
	{name: "WakeOccurrence", prepare: func(s *scene) work {
		must(mail.Record(s.ctx, s.db, 1, &occurrence.RecordOptions{ID: "1", Delay: time.Hour}))
		return work{func(ctx context.Context, db *store.Database) error {
			return errorOf(engineOf(db).WakeOccurrence(ctx, occurrence.WakeOccurrence{Scope: shop, ID: mailID, Operator: operator}))
		}, s.hasAct}
	}},
	{name: "EraseOccurrence", prepare: func(s *scene) work {
		s.completeJob()
		return work{func(ctx context.Context, db *store.Database) error {
			return errorOf(engineOf(db).EraseOccurrence(ctx, occurrence.EraseOccurrence{Scope: shop, ID: mailID, Operator: operator}))
		}, s.hasAct}
	}},
	{name: "StopJobs", covers: []string{"DeleteJobs"}, prepare: func(s *scene) work {
		s.recordJob()
		jobs := []inspect.JobRef{{ID: mailID, Number: s.readJob().Number}}
		return work{func(ctx context.Context, db *store.Database) error {
			check(inspectorOf(db).StopJobs(ctx, shop, jobs, operator, ""))
			return inspectorOf(db).DeleteJobs(ctx, shop, jobs)
		}, s.isJobDeleted}
	}},
	{name: "ConfigureTrigger", prepare: func(s *scene) work {
		s.recordJob()
		configure := occurrence.ConfigureTrigger{Scope: shop, Trigger: "mail", LiveLeases: 3}
		return request((*store.Database).ConfigureTrigger, configure, func() int {
			return oneIf(only(s.books.ReadQueue(s.ctx, shop)).Settings.LiveLeases == 3)
		})
	}},
	{name: "ConfigureLimitKey", prepare: func(s *scene) work {
		s.claimOnce(limitedClaim())
		return work{do: func(ctx context.Context, db *store.Database) error {
			configure := occurrence.ConfigureLimitKey{EventStore: shop.EventStore, Limit: "provider", Key: "bob", Concurrency: 1}
			return engineOf(db).ConfigureLimitKey(ctx, configure)
		}}
	}},
	{name: "ExpireWorker", prepare: func(s *scene) work {
		job := s.claimJob()
		expire := occurrence.ExpireWorker{Scope: shop, Worker: job.Worker}
		return request((*store.Database).ExpireWorker, expire, s.hasLostLease(job))
	}},
	{name: "PruneOccurrences", prepare: func(s *scene) work {
		s.aYearAgo((*scene).completeJob)
		prune := occurrence.PruneOccurrences{Scope: shop, State: occurrence.Completed}
		return request((*store.Database).PruneOccurrences, prune, s.isJobPruned)
	}},
	{name: "Prune", prepare: func(s *scene) work {
		s.aYearAgo(func(past *scene) {
			past.completeJob()
			check(handleMessage(past.ctx, past.db, func(context.Context, store.Tx) error { return nil }))
		})
		policy := retention.Policy{Answers: time.Hour, Inbox: time.Hour, Jobs: time.Hour, Effects: time.Hour}
		return work{func(ctx context.Context, db *store.Database) error {
			return errorOf(retention.PruneAll(ctx, engineOf(db), policy, nil))
		}, s.isJobPruned}
	}},
	{name: "SetSchedule", prepare: func(s *scene) work {
		return command((*store.Database).SetSchedule, yearly, s.countSchedules)
	}},
	{name: "RemoveSchedule", prepare: func(s *scene) work {
		check(s.db.SetSchedule(s.ctx, yearly))
		remove := occurrence.RemoveSchedule{ID: yearly.Schedule.ID}
		return command((*store.Database).RemoveSchedule, remove, func() int { return 1 - s.countSchedules() })
	}},
	{name: "TickSchedules", prepare: func(s *scene) work {
		s.aYearAgo(func(past *scene) { check(past.db.SetSchedule(past.ctx, yearly)) })
		return request((*store.Database).TickSchedules, shop, s.jobs(""))
	}},
	{name: "Attend", covers: []string{"Confirm", "StopClaims", "Leave"}, prepare: func(*scene) work {
		return work{do: func(ctx context.Context, db *store.Database) error {
			check(workersOf(db).Attend(ctx, attendance))
			check(workersOf(db).Confirm(ctx, []registry.Attendance{attendance}))
			check(workersOf(db).StopClaims(ctx, attendance))
			return workersOf(db).Leave(ctx, attendance)
		}}
	}},
	{name: "ExpireAbsent", prepare: func(s *scene) work {
		check(workersOf(s.db).Attend(s.ctx, attendance))
		return work{func(ctx context.Context, db *store.Database) error {
			return errorOf(workersOf(db).ExpireAbsent(ctx, attendance))
		}, s.hasLostLease(s.claimJob())}
	}},
	{name: "flow.Signal.SendOnce", covers: []string{"Send", "SignalFlow"}, prepare: func(s *scene) work {
		ref := s.startFlow()
		var news, answers counter // a duplicate shows that the first pod has committed before it froze
		return work{func(ctx context.Context, db *store.Database) error {
			news.add(oneIf(!must(flow.NewSignal[int]("paid").SendOnce(ctx, db, ref, "1", 1))))
			answers.raiseTo(1)
			return nil
		}, func() int { return max(news.load(), answers.load()) }}
	}},
	{name: "flow.Ref.Cancel", covers: []string{"Cancel", "CancelFlow"}, prepare: func(s *scene) work {
		ref := s.startFlow()
		return work{do: func(ctx context.Context, db *store.Database) error { return ref.Cancel(ctx, db, "too late") }}
	}},
}

func (s *scene) recordAnother(o *occurrence.RecordOptions) work {
	s.recordJob()
	return work{
		func(ctx context.Context, db *store.Database) error { return errorOf(mail.Record(ctx, db, 2, o)) },
		func() int { return s.jobs("")() - 1 },
	}
}

func (s *scene) hasLostLease(job occurrence.Claimed) func() int {
	return func() int { return oneIf(s.readJob().LeaseUntil.Before(job.LeaseUntil)) }
}
