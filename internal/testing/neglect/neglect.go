// Package neglect fills a store with work of every kind that its runners have left, and with work that is on time. The tests of status,
// health, metrics and the SQL views all use it, so they agree.
package neglect

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
)

// Duration is how far [Fill] moves the clock.
const Duration = 30 * time.Hour

// A filler keeps the errors of its requests, so that a story can be told without them.
type filler struct {
	ctx   context.Context
	db    store.Backend
	start time.Time
	steps map[time.Duration][]func()
	want  []ops.Place
	err   error
}

// Fill writes into an empty store whose clock shows start, and returns the places that its overview must have in the end. advance moves
// the store's clock.
func Fill(ctx context.Context, db store.Backend, start time.Time, advance func(time.Duration)) ([]ops.Place, error) {
	f := &filler{ctx: ctx, db: db, start: start.UTC().Truncate(time.Microsecond), steps: map[time.Duration][]func(){}}
	f.addJobs()
	f.addFailingJob()
	f.addSchedules()
	f.addEffects()
	f.addProjections()
	f.addObservers()
	f.addGates()
	for passed := time.Duration(0); passed <= Duration; passed += time.Hour {
		if passed > 0 {
			advance(time.Hour)
		}
		for _, step := range f.steps[passed] {
			step()
		}
	}
	slices.SortFunc(f.want, func(a, b ops.Place) int { return backlog.Compare(backlog.Place(a), backlog.Place(b)) })
	return f.want, f.err
}

// Lines returns places as texts that can be compared.
func Lines(places []ops.Place) []string {
	lines := make([]string, len(places))
	for i, p := range places {
		p.Since = p.Since.UTC()
		p.FailedAt = p.FailedAt.UTC()
		p.GivenUpAt = p.GivenUpAt.UTC()
		p.RefusedAt = p.RefusedAt.UTC()
		p.Next = p.Next.UTC()
		p.FailingSince = p.FailingSince.UTC()
		p.RetryAt = p.RetryAt.UTC()
		p.NoListedProcess = false // it tells of processes, and not of the work
		p.NoteWithoutCounts = ""  // it repeats a part of Note
		lines[i] = fmt.Sprintf("%+v", p)
	}
	return lines
}

// after plans a step for a whole number of hours after the start.
func (f *filler) after(d time.Duration, step func()) { f.steps[d] = append(f.steps[d], step) }

func (f *filler) at(d time.Duration) time.Time { return f.start.Add(d) }

func (f *filler) expect(p ops.Place) { f.want = append(f.want, p) }

func (f *filler) check(_ any, err error) { f.err = errors.Join(f.err, err) }

// only returns the one result of a claim.
func only[T any](f *filler, claimed []T, err error) (one T) {
	if err == nil && len(claimed) != 1 {
		err = fmt.Errorf("a claim has returned %d results instead of one", len(claimed))
	}
	f.check(nil, err)
	if err != nil {
		return one
	}
	return claimed[0]
}
