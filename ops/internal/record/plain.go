package record

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
)

// A plainReader implements [inspect.Reader] for an adapter. It asks queue by queue, through the public methods.
// plain_gaps.go has the reads that those can't answer.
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
