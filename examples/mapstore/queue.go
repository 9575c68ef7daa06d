package mapstore

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
	triggerrules "github.com/countersign/countersign/trigger/rules"
)

// A queue needs triggers too, because it takes only the jobs of registered ones.
var (
	_ store.TriggerStore    = (*Store)(nil)
	_ store.OccurrenceQueue = (*Store)(nil)
)

// check refuses a request that is malformed, or that needs an optional feature other than order keys. These need no code here,
// because the rule for claims gets all unfinished jobs.
func check(req request) error { return rules.CheckRequest(req, rules.OrderKeys) }

// RegisterTriggers implements [store.TriggerStore].
func (s *Store) RegisterTriggers(ctx context.Context, req trigger.RegisterTriggers) (result trigger.Registered, err error) {
	eventStore := cmp.Or(req.EventStore, countersign.DefaultScope().EventStore)
	err = s.transact(ctx, req.Check(), func() error {
		put, revisions := triggerrules.DecideRegistration(s.db.newestTriggers(eventStore), req, s.now())
		all := s.db.triggers[eventStore]
		for _, d := range put {
			d.Schema = bytes.Clone(d.Schema)
			all = slices.DeleteFunc(all, func(stored trigger.Definition) bool { return compareRevisions(stored, d) == 0 })
			all = append(all, d)
		}
		slices.SortFunc(all, compareRevisions)
		s.db.triggers[eventStore] = all
		result = trigger.Registered{Revisions: revisions, Changed: len(put) > 0}
		return nil
	})
	return result, err
}

// ReadTriggers implements [store.TriggerStore]. It returns all revisions of one trigger, or the newest revision of each.
func (s *Store) ReadTriggers(ctx context.Context, req trigger.ReadTriggers) (found []trigger.Definition, err error) {
	eventStore := cmp.Or(req.EventStore, countersign.DefaultScope().EventStore)
	err = s.transact(ctx, req.Check(), func() error {
		newest := s.db.newestTriggers(eventStore)
		for _, d := range s.db.triggers[eventStore] {
			if d.ID == req.ID || req.ID == "" && d.Revision == newest[d.ID].Revision {
				d.Schema = bytes.Clone(d.Schema)
				found = append(found, d)
			}
		}
		return nil
	})
	return found, err
}

func compareRevisions(a, b trigger.Definition) int {
	return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Revision, b.Revision))
}

// newestTriggers returns the newest revision of each trigger, by id.
func (d *Database) newestTriggers(eventStore string) map[string]trigger.Definition {
	newest := map[string]trigger.Definition{}
	for _, definition := range d.triggers[eventStore] {
		newest[definition.ID] = definition
	}
	return newest
}

// RecordOccurrences implements [store.OccurrenceQueue].
func (s *Store) RecordOccurrences(ctx context.Context, req occurrence.RecordOccurrences) (results []occurrence.Recorded, err error) {
	scope := cmp.Or(req.Scope, countersign.DefaultScope())
	err = s.transact(ctx, check(req), func() error {
		newest := s.db.newestTriggers(scope.EventStore)
		prepared := make([]rules.Prepared, len(req.Records))
		for i, record := range req.Records {
			compiled, err := rules.CompileTrigger(newest[record.Trigger]) // a busy store would keep the result
			if err != nil {
				return err
			}
			prepared[i] = compiled.Prepare(scope, record)
		}
		now := s.now()
		for _, p := range prepared {
			job, result := rules.DecideRecord(s.db.findJob(p.ID), p.Revision, scope, p, now)
			if job != nil {
				job.Number = uint64(len(s.db.jobs)) + 1 // no job is ever deleted
				job.Cause = countersign.CauseOf(ctx)
				job.Payload = bytes.Clone(job.Payload) // the caller may reuse its slices
				s.db.jobs[job.ID] = *job
			}
			results = append(results, result)
		}
		return nil
	})
	return results, err
}

// findJob returns a copy of a job, or nil.
func (d *Database) findJob(id string) *rules.Item {
	if job, isStored := d.jobs[id]; isStored {
		return &job
	}
	return nil
}

// pollInterval is how often a waiting claim looks for jobs.
const pollInterval = 10 * time.Millisecond

// ClaimOccurrences implements [store.OccurrenceQueue].
func (s *Store) ClaimOccurrences(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	for began := time.Now(); ; {
		claimed, err := s.claimOnce(ctx, req)
		left := req.Wait - time.Since(began)
		if err != nil || len(claimed) > 0 || left <= 0 {
			return claimed, err
		}
		select {
		case <-time.After(min(left, pollInterval)):
		case <-ctx.Done(): // the next try returns its error
		}
	}
}

// claimOnce gives all jobs to the rule. A real database would read only the unfinished ones of the claim's queues.
func (s *Store) claimOnce(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	backlog := rules.Backlog{AskedAt: time.Now()}
	var plan rules.ClaimPlan
	err := s.transact(ctx, check(req), func() (err error) {
		backlog.StoreID = s.db.id
		backlog.Now = s.now()
		backlog.Jobs = slices.Collect(maps.Values(s.db.jobs))
		backlog.Triggers = s.db.triggerStates
		plan, err = rules.DecideClaimFrom(backlog, req)
		for _, job := range plan.Jobs {
			s.db.jobs[job.ID] = job
		}
		maps.Copy(s.db.triggerStates, plan.Triggers)
		return err
	})
	return plan.Claimed, err
}

// withJob calls body with a job that exists in a queue.
func (s *Store) withJob(ctx context.Context, req request, scope countersign.Scope, id string, body func(rules.Item) error) error {
	return s.transact(ctx, check(req), func() error {
		job := s.db.findJob(id)
		if job == nil || job.Scope != cmp.Or(scope, countersign.DefaultScope()) {
			return &occurrence.UnknownOccurrenceError{ID: id}
		}
		return body(*job)
	})
}

// A leaseRule decides a request about a lease.
type leaseRule func(job rules.Item, attemptLimit int) (rules.Decision, error)

// settle asks a rule what a request does to a job, and stores that.
func (s *Store) settle(ctx context.Context, req request, scope countersign.Scope, id string, rule leaseRule) (occurrence.Settled, error) {
	var decision rules.Decision
	err := s.withJob(ctx, req, scope, id, func(job rules.Item) (err error) {
		decision, err = rule(job, s.db.triggerStates[job.TriggerKey()].Settings.AttemptLimit)
		if decision.Writes {
			s.db.jobs[id] = decision.Item
		}
		return err
	})
	return decision.Result, err
}

// RenewLease implements [store.OccurrenceQueue].
func (s *Store) RenewLease(ctx context.Context, req occurrence.RenewLease) (occurrence.Settled, error) {
	return s.settle(ctx, req, req.Scope, req.Lease.ID, func(job rules.Item, _ int) (rules.Decision, error) {
		return rules.DecideRenew(job, req, s.now())
	})
}

// CompleteOccurrence implements [store.OccurrenceQueue].
func (s *Store) CompleteOccurrence(ctx context.Context, req occurrence.CompleteOccurrence) (occurrence.Settled, error) {
	return s.settle(ctx, req, req.Scope, req.Lease.ID, func(job rules.Item, _ int) (rules.Decision, error) {
		return rules.DecideComplete(job, req, s.now())
	})
}

// FailOccurrence implements [store.OccurrenceQueue].
func (s *Store) FailOccurrence(ctx context.Context, req occurrence.FailOccurrence) (occurrence.Settled, error) {
	return s.settle(ctx, req, req.Scope, req.Lease.ID, func(job rules.Item, attemptLimit int) (rules.Decision, error) {
		return rules.DecideFail(job, req, attemptLimit, s.now())
	})
}

// ReleaseOccurrence implements [store.OccurrenceQueue].
func (s *Store) ReleaseOccurrence(ctx context.Context, req occurrence.ReleaseOccurrence) (occurrence.Settled, error) {
	return s.settle(ctx, req, req.Scope, req.Lease.ID, func(job rules.Item, attemptLimit int) (rules.Decision, error) {
		return rules.DecideRelease(job, req, attemptLimit, s.now())
	})
}

// ReadOccurrence implements [store.OccurrenceQueue].
func (s *Store) ReadOccurrence(ctx context.Context, req occurrence.ReadOccurrence) (found occurrence.Occurrence, err error) {
	err = s.withJob(ctx, req, req.Scope, req.ID, func(job rules.Item) error {
		found = job.Public().Clone()
		found.Receipts = s.db.receiptsOf(job) // a store without receipts leaves them out
		return nil
	})
	return found, err
}
