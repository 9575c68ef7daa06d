package record

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
)

// A plainReader implements [inspect.Reader] for an adapter. It asks queue by queue, through the public methods.
// The reads that those can't answer are at the end of this file.
type plainReader struct {
	backlog.Plain
	db store.Backend
}

func (p plainReader) ListJobs(ctx context.Context, req inspect.ListJobs) (page occurrence.Page, err error) {
	if req.Newest {
		return page, Unsupported(p.db, "Filter.Newest")
	}
	if req.Wait == jobwait.RateLimited || req.Wait == jobwait.Ordered { // here such jobs are "due"
		return page, Unsupported(p.db, "a list of the jobs in the state "+string(req.Wait))
	}
	if req.Held || req.Deadlocked || req.List != "" { // status doesn't count them either
		return page, nil
	}
	placeOf := func(scope countersign.Scope) string { return string(TriggerSubject(scope, "")) }
	place, after, _ := strings.Cut(req.After, " ")
	first := slices.IndexFunc(req.Scopes, func(scope countersign.Scope) bool { return place == "" || placeOf(scope) == place })
	if first < 0 && place != "" {
		return page, ErrCursor
	}
	for n := max(first, 0); n < len(req.Scopes); n++ {
		scope := req.Scopes[n]
		some, err := p.db.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: scope, Trigger: cmp.Or(req.Trigger, req.Name), State: req.State, Limit: req.Limit, After: after})
		if err != nil {
			return page, err
		}
		after = ""
		page.Occurrences = some.Occurrences
		if some.Next != "" {
			page.Next = placeOf(scope) + " " + some.Next
			break
		}
		if len(some.Occurrences) > 0 && n+1 < len(req.Scopes) {
			page.Next = placeOf(req.Scopes[n+1]) + " "
			break
		}
	}
	return page, nil
}

func (p plainReader) FindJobs(ctx context.Context, scopes []countersign.Scope, id string, _ inspect.Depth) (found inspect.FoundJobs, err error) {
	var places []occurrence.ReadOccurrence
	for _, scope := range scopes {
		triggers, err := p.db.ReadQueue(ctx, scope)
		if err != nil {
			return inspect.FoundJobs{}, err
		}
		for _, t := range triggers {
			places = append(places, occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, t.Trigger, id)})
			if t.Trigger == id {
				found.WithTrigger = append(found.WithTrigger, scope)
			}
		}
	}
	found.Jobs, err = p.FindJobsAt(ctx, places)
	return found, err
}

func (p plainReader) ReadPayloadStarts(ctx context.Context, jobs []occurrence.ReadOccurrence, length int) (map[string]string, error) {
	found, err := p.FindJobsAt(ctx, jobs) // the public interface reads each job whole
	starts := map[string]string{}
	for _, o := range found {
		starts[o.ID] = string(o.Payload[:min(len(o.Payload), length)])
	}
	return starts, err
}

func (p plainReader) FindSchedules(ctx context.Context, scopes []countersign.Scope, id string) (map[countersign.Scope]occurrence.ScheduleStatus, error) {
	found := map[countersign.Scope]occurrence.ScheduleStatus{}
	for _, scope := range scopes {
		schedules, err := p.db.ListSchedules(ctx, scope)
		if err != nil {
			return nil, err
		}
		if at := slices.IndexFunc(schedules, func(s occurrence.ScheduleStatus) bool { return s.ID == id }); at >= 0 {
			found[scope] = schedules[at]
		}
	}
	return found, nil
}

func (p plainReader) FindJobsByID(ctx context.Context, scopes []countersign.Scope, prefix string, _ int) ([]occurrence.Occurrence, error) {
	if len(prefix) < JobIDDigits {
		return nil, nil
	}
	var places []occurrence.ReadOccurrence
	for _, scope := range scopes {
		places = append(places, occurrence.ReadOccurrence{Scope: scope, ID: prefix})
	}
	return p.FindJobsAt(ctx, places)
}

func (p plainReader) FindJobsAt(ctx context.Context, places []occurrence.ReadOccurrence) (jobs []occurrence.Occurrence, err error) {
	for _, place := range places {
		o, err := p.db.ReadOccurrence(ctx, place)
		if errors.Is(err, countersign.ErrRefused) { // there is none
			continue
		}
		if err != nil {
			return nil, err
		}
		jobs = append(jobs, o)
	}
	return jobs, nil
}

func (p plainReader) ReadJob(ctx context.Context, job occurrence.ReadOccurrence) (occurrence.Occurrence, bool, error) {
	o, err := p.db.ReadOccurrence(ctx, job)
	return o, true, err
}

func (p plainReader) FindCaused(ctx context.Context, req inspect.FindCaused) (inspect.Caused, error) {
	from := req.Until.Add(-RecordedWithin) // the store looks at everything in that time
	isPartial := from.After(req.From)
	if !isPartial {
		from = req.From
	}
	jobs, err := p.db.FindOccurrences(ctx, occurrence.FindOccurrences{Cause: req.Cause, From: from, Until: req.Until.Add(time.Second), Limit: req.Limit})
	return inspect.Caused{Jobs: jobs, IsPartial: isPartial}, err
}

func (p plainReader) ReadPartitions(ctx context.Context, reqs []eventlog.ReadPartitions) (map[eventlog.ObserverKey][]eventlog.Partition, error) {
	found := map[eventlog.ObserverKey][]eventlog.Partition{}
	for _, req := range reqs {
		some, err := p.db.ReadPartitions(ctx, req)
		if err != nil {
			return nil, err
		}
		found[req.Key] = some
	}
	return found, nil
}

func (p plainReader) ListEventStoresWith(ctx context.Context, namespace string) (stores []string, _ error) {
	scopes, err := p.db.ListQueues(ctx)
	for _, scope := range scopes {
		if scope.Namespace == namespace {
			stores = append(stores, scope.EventStore)
		}
	}
	return stores, err
}

// HasRecords takes a queue for a record.
func (p plainReader) HasRecords(ctx context.Context, ns countersign.Namespace) (bool, error) {
	stores, err := p.ListEventStoresWith(ctx, ns.Name)
	return slices.Contains(stores, ns.EventStore), err
}

func (p plainReader) ReadSettings(ctx context.Context, scopes []countersign.Scope) (all []inspect.TriggerSettings, _ error) {
	for _, scope := range scopes {
		triggers, err := p.db.ReadQueue(ctx, scope)
		if err != nil {
			return nil, err
		}
		for _, t := range triggers {
			all = append(all, inspect.TriggerSettings{Scope: scope, Trigger: t.Trigger, Stored: t.Settings, HasOnlyStored: true})
		}
	}
	return all, nil
}

// ReadErasable takes a job for erased if it has neither a payload nor a response.
func (p plainReader) ReadErasable(ctx context.Context, places []occurrence.ReadOccurrence) (all []inspect.ErasableJob, _ error) {
	jobs, err := p.FindJobsAt(ctx, places) // with their payloads and receipts
	for _, o := range jobs {
		hasResponse := slices.ContainsFunc(o.Receipts, func(r receipt.Receipt) bool { return len(r.Response) > 0 })
		all = append(all, inspect.ErasableJob{Occurrence: o, IsErased: len(o.Payload) == 0 && !hasResponse})
	}
	return all, err
}

// The public methods of an adapter can't answer the reads below. The first ones only add details or further matches,
// so they return nothing, and the console shows the rest.

func (plainReader) ListLeaseHolders(context.Context, []countersign.Scope, time.Time) ([]string, error) {
	return nil, nil
}

func (plainReader) ReadWaits(context.Context, []occurrence.Occurrence) (map[string]inspect.JobWait, error) {
	return nil, nil
}

func (plainReader) FindJobsAhead(context.Context, []occurrence.Occurrence) (map[string]occurrence.Occurrence, error) {
	return nil, nil
}

func (plainReader) ReadFailures(context.Context, occurrence.ReadOccurrence) ([]failurelog.Failure, error) {
	return nil, nil
}

func (plainReader) ReadErrorsOfCalls(context.Context, []countersign.Scope, []ack.Record) (map[string]string, error) {
	return nil, nil
}

func (plainReader) ReadDoubts(context.Context, []occurrence.ReadOccurrence) (map[string]string, error) {
	return nil, nil
}

func (plainReader) ReadFlowNotes(context.Context, []occurrence.Occurrence) (map[string]inspect.FlowNote, error) {
	return nil, nil
}

func (plainReader) FindOldSteps(context.Context, []occurrence.ReadOccurrence, time.Time) (map[string]inspect.OldStep, error) {
	return nil, nil
}

func (plainReader) ReadUndos(context.Context, []occurrence.ReadOccurrence) (map[string]inspect.Undos, error) {
	return nil, nil
}

func (plainReader) RecentTicks(context.Context, []inspect.ScheduleName, int) (map[inspect.ScheduleName][]time.Time, error) {
	return nil, nil
}

func (plainReader) ReadCommitTimes(context.Context, string, uint64, int) (map[uint64]time.Time, error) {
	return nil, nil
}

func (plainReader) NameJobs(context.Context, []countersign.Scope, []string) ([]occurrence.Occurrence, []string, error) {
	return nil, nil, nil
}

func (plainReader) NameEffects(context.Context, []inspect.EffectRef) (map[inspect.EffectRef]string, error) {
	return nil, nil
}

func (plainReader) FindJobsOfWorker(context.Context, []countersign.Scope, string, int) ([]occurrence.Occurrence, error) {
	return nil, nil
}

func (plainReader) FindRefused(context.Context, string) ([]ack.RefusedDelivery, error) {
	return nil, nil
}

func (plainReader) FindByPrefix(context.Context, string, int) (inspect.Found, error) {
	return inspect.Found{}, nil
}

func (plainReader) FindGeneratedIDs(context.Context, []occurrence.ReadOccurrence) (map[string]bool, error) {
	return nil, nil
}

func (plainReader) FindJobByToken(context.Context, []countersign.Scope, inspect.FindToken) ([]countersign.Subject, error) {
	return nil, nil
}

func (plainReader) FindDeliveryByToken(context.Context, inspect.FindToken) ([]countersign.Subject, error) {
	return nil, nil
}

func (plainReader) FindEffectByToken(context.Context, inspect.FindToken) ([]countersign.Subject, error) {
	return nil, nil
}

func (plainReader) FindRequestsByKey(context.Context, string, int) ([]countersign.Subject, error) {
	return nil, nil
}

// The other reads are refused, because an empty result would be wrong.

func (p plainReader) ReadUsage(context.Context, inspect.Usage) (inspect.Usage, error) {
	return inspect.Usage{}, Unsupported(p.db, "a list of the features in use")
}

func (p plainReader) ListLatestFailures(context.Context, inspect.ListJobs) ([]occurrence.Occurrence, bool, error) {
	return nil, false, Unsupported(p.db, "a list of the latest failures")
}

func (p plainReader) ListEffects(context.Context, inspect.ListEffects) ([]inspect.Effect, string, error) {
	return nil, "", Unsupported(p.db, "a list of pending effects")
}

func (p plainReader) ListOwners(context.Context, inspect.ListOwners) ([]durable.Head, error) {
	return nil, Unsupported(p.db, "a list of owners")
}

func (p plainReader) CountOutcomes(context.Context, inspect.CountOutcomes) (inspect.OutcomeReport, error) {
	return inspect.OutcomeReport{}, Unsupported(p.db, "a count of outcomes")
}

func (p plainReader) FindFailureStreaks(context.Context, []countersign.Scope, int) ([]inspect.FailureStreak, error) {
	return nil, Unsupported(p.db, "a search for failed flows")
}

func (p plainReader) ReadNamedLimits(context.Context, string) ([]inspect.NamedLimit, error) {
	return nil, Unsupported(p.db, "named limits")
}

func (p plainReader) ReadLimitKeys(context.Context, inspect.NamedLimit, []string) ([]inspect.LimitKeyUse, error) {
	return nil, Unsupported(p.db, "named limits")
}

func (p plainReader) SampleLimitKeys(context.Context, inspect.NamedLimit) ([]inspect.LimitKeyUse, bool, error) {
	return nil, false, Unsupported(p.db, "named limits")
}

func (p plainReader) FindTicks(context.Context, countersign.Scope, occurrence.Schedule, inspect.Depth) ([]string, bool, error) {
	return nil, false, Unsupported(p.db, "a search for the jobs of a schedule")
}

func (p plainReader) FindSent(context.Context, inspect.FindSent) (inspect.Sent, error) {
	return inspect.Sent{}, Unsupported(p.db, "a search for outbox messages by their cause")
}

func (p plainReader) Scan(context.Context, []countersign.Scope, string) ([]countersign.Subject, error) {
	return nil, Unsupported(p.db, "Scan")
}

func (p plainReader) ScanNames(context.Context, []countersign.Scope, string, []countersign.Subject) (inspect.Scanned, error) {
	return inspect.Scanned{}, Unsupported(p.db, "Scan")
}

func (p plainReader) ScanUnlinked(context.Context, []countersign.Scope, func(inspect.UnlinkedMessage)) error {
	return Unsupported(p.db, "Scan")
}

func (p plainReader) ScanSteps(context.Context, string) ([]receipt.Key, error) {
	return nil, Unsupported(p.db, "Scan")
}

func (p plainReader) ScanJobs(context.Context, []countersign.Scope, func(inspect.LinkedJob)) error {
	return Unsupported(p.db, "the erasure of a tenant")
}

func (p plainReader) ScanSent(context.Context, func(inspect.SentMessage)) error {
	return Unsupported(p.db, "the erasure of a tenant")
}

func (p plainReader) ScanReceived(context.Context, func(id string) bool) ([]countersign.Subject, error) {
	return nil, Unsupported(p.db, "the erasure of a tenant")
}

func (p plainReader) ListUnpaused(context.Context, countersign.Scope) ([]string, error) {
	return nil, Unsupported(p.db, "the erasure of a tenant")
}
