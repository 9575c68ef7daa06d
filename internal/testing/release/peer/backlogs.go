package peer

// This file is also compiled inside the newest release, so it uses only what that has.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/engine"
)

// A Backlog is an event store with one trigger, which has the same name. A job's payload is its id, and an id "a/b" is in the
// namespace "a". The first argument of each verb below is the backlog.
type Backlog string

// The verbs for a whole backlog.
const (
	// Drain completes the jobs that can begin, and returns them in that order. If an id ends with one of [Detours], its first
	// attempt ends with that verb instead.
	Drain Verb = "backlog-drain"

	Take   Verb = "backlog-take"   // leases the jobs that can begin, and returns them
	Tick   Verb = "backlog-tick"   // records the jobs of the schedules that are due
	Count  Verb = "backlog-count"  // returns how many jobs wait: by the operators' list, by those of its arguments' queues, and by an exact status
	Export Verb = "backlog-export" // writes the whole store into the file that its argument names
)

// The verbs for each job of a backlog whose id is an argument. Those that end an attempt use its lease, whoever holds that.
const (
	Succeed    Verb = "backlog-succeed"
	Fail       Verb = "backlog-fail"    // it is due again at once
	Release    Verb = "backlog-release" // likewise
	Revive     Verb = "backlog-revive"  // quarantines it, and retries it as an operator
	Cancel     Verb = "backlog-cancel"
	Erase      Verb = "backlog-erase"
	PruneEnded Verb = "backlog-prune" // all completed and cancelled jobs of its queue
)

// Detours are the verbs after which a job runs again.
var Detours = []Verb{Fail, Release, Revive}

// Scope returns that of all its queues.
func (b Backlog) Scope() countersign.Scope { return countersign.Scope{EventStore: string(b)} }

// QueueOf returns the queue of a job.
func (b Backlog) QueueOf(id string) countersign.Scope {
	return countersign.Namespace{EventStore: string(b), Name: namespaceOf(id).Name}.Scope()
}

// Claim returns a request for as many jobs as a claim can get. It brings no named limits, so only the stored ones bind it.
func (b Backlog) Claim(worker string) occurrence.ClaimOccurrences {
	return occurrence.ClaimOccurrences{
		Scope: b.Scope(), Worker: worker, Max: occurrence.MaxClaims, Lease: occurrence.MaxLease,
		Definitions: map[string]occurrence.Definition{string(b): {LiveLeases: occurrence.MaxClaims}},
	}
}

// IDsOf returns the ids of a backlog's jobs.
func IDsOf(jobs []occurrence.Claimed) (ids []string) {
	for _, job := range jobs {
		ids = append(ids, strings.Trim(string(job.Payload), `"`))
	}
	return ids
}

func (w Worker) doBacklog(ctx context.Context, verb Verb, b Backlog, arguments []string) ([]string, error) {
	switch verb {
	case Drain:
		return w.drain(ctx, b)
	case Take:
		jobs, err := w.DB.ClaimOccurrences(ctx, b.Claim(w.Name))
		return IDsOf(jobs), err
	case Compete:
		return w.compete(ctx, b, arguments[0])
	case RunAll, Postpone, Throttle:
		return w.runLimited(ctx, verb, b)
	case Tick:
		_, err := w.DB.TickSchedules(ctx, b.Scope())
		return nil, err
	case Count:
		return w.count(ctx, b, arguments)
	case Export:
		file, err := os.Create(arguments[0])
		if err != nil {
			return nil, err
		}
		return nil, errors.Join(engine.Export(ctx, w.engine(), file), file.Close())
	}
	return nil, eachAtOnce(arguments, func(_ int, id string) error {
		queue := b.QueueOf(id)
		job, err := w.DB.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: queue, ID: occurrence.ID(queue, string(b), id)})
		if err != nil {
			return err
		}
		return w.change(ctx, verb, queue, occurrence.Lease{ID: job.ID, Epoch: job.Epoch})
	})
}

// eachAtOnce lets the requests share their commits.
func eachAtOnce(ids []string, do func(i int, id string) error) error {
	errs := make([]error, len(ids))
	var running sync.WaitGroup
	for i, id := range ids {
		running.Go(func() { errs[i] = do(i, id) })
	}
	running.Wait()
	return errors.Join(errs...)
}

func (w Worker) change(ctx context.Context, verb Verb, queue countersign.Scope, lease occurrence.Lease) (err error) {
	act := occurrence.CancelOccurrence{Scope: queue, ID: lease.ID, Operator: w.Name, Reason: "asked"}
	switch verb {
	case Succeed:
		_, err = w.DB.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: queue, Lease: lease})
	case Fail:
		_, err = w.DB.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: queue, Lease: lease, Delay: time.Microsecond})
	case Release:
		_, err = w.DB.ReleaseOccurrence(ctx, occurrence.ReleaseOccurrence{Scope: queue, Lease: lease})
	case Revive:
		_, err = w.DB.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: queue, Lease: lease, Never: true})
		if err == nil {
			_, err = w.DB.RetryQuarantined(ctx, occurrence.RetryQuarantined{Scope: queue, ID: lease.ID, Operator: w.Name})
		}
	case Cancel:
		_, err = w.DB.CancelOccurrence(ctx, act)
	case Erase:
		_, err = w.DB.(occurrence.Eraser).EraseOccurrence(ctx, occurrence.EraseOccurrence(act))
	case PruneEnded:
		_, err = w.DB.PruneOccurrences(ctx, occurrence.PruneOccurrences{Scope: queue, State: occurrence.Completed})
		if err == nil {
			_, err = w.DB.PruneOccurrences(ctx, occurrence.PruneOccurrences{Scope: queue, State: occurrence.Cancelled})
		}
	default:
		err = errors.ErrUnsupported
	}
	return err
}

func (w Worker) drain(ctx context.Context, b Backlog) (done []string, err error) {
	for {
		jobs, err := w.DB.ClaimOccurrences(ctx, b.Claim(w.Name))
		if len(jobs) == 0 {
			return done, err
		}
		ids := IDsOf(jobs)
		verbs := make([]Verb, len(ids))
		for i, id := range ids {
			detour := slices.IndexFunc(Detours, func(verb Verb) bool { return strings.HasSuffix(id, string(verb)) })
			if detour >= 0 && jobs[i].Epoch == 1 {
				verbs[i] = Detours[detour]
			} else {
				verbs[i] = Succeed
				done = append(done, id)
			}
		}
		if err := eachAtOnce(ids, func(i int, _ string) error { return w.change(ctx, verbs[i], jobs[i].Scope, jobs[i].Lease) }); err != nil {
			return nil, err
		}
	}
}

// count reads the lists in several pages, so that a page ends among the jobs of one key.
func (w Worker) count(ctx context.Context, b Backlog, namespaces []string) ([]string, error) {
	status, err := ops.Status(ctx, w.DB)
	if err != nil {
		return nil, err
	}
	waiting := 0
	isCapped := false
	for _, line := range status {
		if line.Kind == countersign.JobSubject && strings.Contains(line.Name, string(b)) {
			waiting += line.Waiting
			isCapped = isCapped || line.AtLeast
		}
	}
	pageSize := waiting/20 + 1

	items := map[countersign.Subject]bool{}
	for filter := (ops.Filter{State: occurrence.Waiting, Name: string(b), Limit: pageSize}); ; {
		page, err := ops.List(ctx, w.DB, filter)
		if err != nil {
			return nil, err
		}
		for _, item := range page.Items {
			items[item.Subject] = true
		}
		if filter.After = page.Next; page.Next == "" {
			break
		}
	}

	listed := 0
	for _, name := range namespaces {
		for list := (occurrence.ListOccurrences{Scope: b.QueueOf(name), State: occurrence.Waiting, Limit: pageSize}); ; {
			page, err := w.DB.ListOccurrences(ctx, list)
			if err != nil {
				return nil, err
			}
			listed += len(page.Occurrences)
			if list.After = page.Next; page.Next == "" {
				break
			}
		}
	}
	counts := []string{fmt.Sprint(len(items)), fmt.Sprint(listed)}
	if !isCapped {
		counts = append(counts, fmt.Sprint(waiting))
	}
	return counts, nil
}
