package claims

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// While an old snapshot is open, as during pg_dump, Postgres can't remove the entries of finished jobs from the due index. Each scan
// from the beginning of a phase must step over all of them. So if a full look has become slow, the claims of a small scope take a
// shortcut for a moment: they begin where that look has found the first jobs.
//
// A job that becomes ready before that place waits until the next full look. That comes at once if the shortcut finds nothing.
//
// A busy machine makes looks slow, too. So a shortcut is taken only if a trial shows that it is much faster than all recent looks.
const (
	recentLooks     = 8
	slowLook        = 3  // times as long as a fast one
	shortcutLooks   = 50 // a shortcut lasts as long as this many full looks
	longestShortcut = 2 * time.Second

	shortcutAfterJobs = 1_000 // that the process has claimed; fewer can't be the reason for a slow look
)

// A place in one phase of the due index.
type place struct {
	at     int64
	number uint64
}

// Floors say where scans of a trigger begin in each phase. Nil floors are the beginnings.
type floors map[schema.Phase]place

// lookUp returns the look-up for the jobs behind the floor.
func (f floors) lookUp(t schema.QueueTriggerRow, phase schema.Phase) schema.OccurrenceRow {
	row := t.In(phase)
	row.At = math.MinInt64
	if floor, ok := f[phase]; ok {
		row.At = floor.at
		row.Number = floor.number
	}
	return row
}

// floorsOf returns the floors of a trigger whose first jobs were these. Leases that are written later end later, so no live one is
// below its floor. The margin is for transactions that were under way.
func floorsOf(heads []schema.OccurrenceRow, now time.Time) floors {
	recently := now.Add(-renewalGrace)
	f := floors{
		schema.Ready:   {number: schema.NumberAt(recently)},
		schema.Delayed: {at: recently.UnixMicro()},
		schema.Leased:  {at: recently.UnixMicro()},
	}
	for _, row := range heads {
		if row.IsDue(now) && (row.Phase == schema.Ready || row.At <= recently.UnixMicro()) {
			f[row.Phase] = place{row.At, row.Number - 1}
		}
	}
	return f
}

// A shortcut has the floors of some triggers.
type shortcut struct {
	floors    map[schema.QueueTriggerKey]floors
	storeTime time.Time // of the look that has found them
	until     time.Time // by the process's clock
}

func newShortcut(view jobqueue.View, heads []schema.OccurrenceRow, now time.Time) shortcut {
	byTrigger := map[schema.QueueTriggerKey][]schema.OccurrenceRow{}
	for _, row := range heads {
		byTrigger[row.QueueTrigger()] = append(byTrigger[row.QueueTrigger()], row)
	}
	s := shortcut{floors: map[schema.QueueTriggerKey]floors{}, storeTime: now}
	for _, t := range view.Triggers {
		s.floors[t.Key()] = floorsOf(byTrigger[t.Key()], now)
	}
	return s
}

// lookTimes has how long the full looks of a kind of claims took.
type lookTimes struct {
	claimed int
	fastest time.Duration
	recent  [recentLooks]time.Duration
}

func (t *lookTimes) add(took time.Duration) {
	if t.fastest == 0 || took < t.fastest {
		t.fastest = took
	}
	copy(t.recent[1:], t.recent[:])
	t.recent[0] = took
}

// areSlowerThan reports whether all recent looks took much longer.
func (t *lookTimes) areSlowerThan(other time.Duration) bool {
	return t.claimed >= shortcutAfterJobs && slices.Min(t.recent[:]) > slowLook*other
}

// tryShortcut follows a full look, and opens a shortcut for the next claims if that pays.
func (s *search) tryShortcut(ctx context.Context, view jobqueue.View, full probe, took time.Duration, now time.Time) error {
	var times lookTimes
	s.state.update(s.request.Triggers, func(m *claimMemory) {
		m.shortcut = shortcut{}
		m.times.add(took)
		times = m.times
	})
	if !times.areSlowerThan(times.fastest) {
		return nil
	}
	cut := newShortcut(view, full.heads.Rows(), now)
	trial := s.newProbe(view, cut)
	began := time.Now()
	if err := s.claimer.handle.DB.Read(ctx, &trial.heads.Read); err != nil {
		return err
	}
	if times.areSlowerThan(time.Since(began)) {
		cut.until = time.Now().Add(min(shortcutLooks*took, longestShortcut))
		s.state.update(s.request.Triggers, func(m *claimMemory) { m.shortcut = cut })
	}
	return nil
}
