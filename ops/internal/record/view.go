package ops

import (
	"context"
	"math"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
)

const (
	// mostWork is how many look-ups and rows a bounded search spends on what records have caused. It takes about a second. The number of
	// searches alone is no bound, because each of them asks all tenants.
	mostWork = 120_000

	// settledAfter is how long after its end a handler's transaction is taken to be committed.
	settledAfter = time.Minute
)

// A look is one call's view of a store. It remembers what all its reads need.
type look struct {
	db     store.Backend
	port   inspect.Port // of the store with the jobs; nil if db leads to no store of the engine, or to several
	reader inspect.Reader
	now    time.Time // the store's, when the look began

	queues []countersign.Scope                  // nil until they are read
	places map[string]occurrence.ReadOccurrence // of jobs that were found, by their ids
	waits  map[string]inspect.JobWait           // see [look.readWaits]
	facts  map[countersign.Subject]*facts       // see [look.factsOf]

	depth        inspect.Depth // of the searches for unique keys and for the jobs of schedules
	isKeyPartial bool          // such a search for a unique key has not looked at all jobs

	workLeft int // see [look.findCaused]

	ledger            inspect.Port // see [look.letters]
	hasAskedForLedger bool
}

func newLook(ctx context.Context, db store.Backend) (*look, error) {
	p, err := inspect.ReachJobs(ctx, db)
	if err != nil && !port.IsHidden(err) {
		return nil, err
	}
	l := &look{db: db, port: p, reader: plainReader{db}, places: map[string]occurrence.ReadOccurrence{}, waits: map[string]inspect.JobWait{}}
	l.workLeft = math.MaxInt
	if p != nil {
		l.reader = p.NewReader()
	}
	l.now, err = l.reader.Now(ctx)
	return l, err
}

// scopes returns all queues. It asks the store itself, so that a wrapper can hide some.
func (l *look) scopes(ctx context.Context) (_ []countersign.Scope, err error) {
	if l.queues == nil {
		l.queues, err = l.db.ListQueues(ctx)
	}
	return l.queues, err
}

// setDepth decides how far the searches of the look go. A scan misses nothing, so it has no bound.
func (l *look) setDepth(isBounded, isScan bool) {
	l.depth = inspect.AllJobs
	if isBounded && !isScan {
		l.depth = inspect.RecentJobs
		l.workLeft = mostWork
	}
}

// findCaused searches all queues, and takes that from workLeft. A caller that finds none left must not search, and must say so.
func (l *look) findCaused(ctx context.Context, req inspect.FindCaused) (found inspect.Caused, err error) {
	req.Scopes, err = l.scopes(ctx)
	if err != nil {
		return found, err
	}
	req.IsSettled = req.Until.Before(l.now.Add(-settledAfter))
	found, err = l.reader.FindCaused(ctx, req)
	l.workLeft -= found.Work
	return found, err
}

// findJob returns the request that reads a job, or nil if no job has this id.
func (l *look) findJob(ctx context.Context, id string) (*occurrence.ReadOccurrence, error) {
	if place, known := l.places[id]; known {
		return &place, nil
	}
	req := occurrence.FindOccurrences{ID: id}
	if req.Check() != nil {
		return nil, nil
	}
	found, err := l.db.FindOccurrences(ctx, req)
	if err != nil || len(found) == 0 {
		return nil, err
	}
	l.places[id] = found[0]
	return &found[0], nil
}

// requireJob is findJob for a job that must exist.
func (l *look) requireJob(ctx context.Context, id string) (occurrence.ReadOccurrence, error) {
	place, err := l.findJob(ctx, id)
	if err != nil {
		return occurrence.ReadOccurrence{}, err
	}
	if place == nil {
		return occurrence.ReadOccurrence{}, &UnknownSubjectError{Subject: jobSubject(id)}
	}
	return *place, nil
}
