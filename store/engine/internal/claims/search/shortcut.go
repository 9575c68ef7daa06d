package search

import (
	"context"
	"time"

	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// Finished jobs leave deleted entries in the due index. Postgres keeps them until a vacuum, which an old snapshot such
// as that of pg_dump holds up. MongoDB keeps them for a while in any case. Each scan from the beginning of a phase must
// step over all of them. So if a full probe has become slow, claims take a shortcut for a moment: they begin where
// probes have found the first jobs. In a large scope they also leave out the wake index, which has the same entries,
// and take their kinds from the list alone.
//
// A job that becomes ready before that position waits until the next full probe. That comes at once if the shortcut
// finds nothing.
//
// A busy machine makes probes slow, too. So a shortcut is taken only if a trial shows that it is much faster than all
// recent probes.
//
// Relays ask the database for an old snapshot instead, with a txn.SnapshotWatch. That would miss MongoDB, where a busy
// queue needs the shortcut all the time, and a role on Postgres that may not ask.
const (
	recentProbes    = 8
	slowProbe       = 3  // times as long as a fast one
	shortcutProbes  = 50 // a shortcut lasts as long as this many full probes
	longestShortcut = 2 * time.Second

	shortcutAfterJobs = 1_000 // that the process has claimed; fewer can't be the reason for a slow probe
)

// lowerBoundsOf returns the lower bounds of a kind whose first jobs were these. Leases that are written later end
// later, so no live one is below its bound. The margin is for transactions that were under way.
func lowerBoundsOf(heads []schema.OccurrenceRow, now time.Time) LowerBounds {
	recently := now.Add(-time.Second)
	b := LowerBounds{
		schema.ReadySection:   {number: schema.NumberAt(recently)},
		schema.DelayedSection: {At: recently.UnixMicro()},
		schema.LeasedSection:  {At: recently.UnixMicro()},
	}
	for _, row := range heads {
		if row.IsInSlot() { // a new key can have any key bucket
			delete(b, schema.ReadySection)
		} else if row.IsDue(now) && (row.Phase == schema.Ready || row.At <= recently.UnixMicro()) {
			b[row.Section()] = duePosition{row.At, row.Number - 1}
		}
	}
	return b
}

// A shortcut has the lower bounds of some kinds.
type shortcut struct {
	bounds    map[schema.QueueTriggerKey]LowerBounds
	storeTime time.Time // of the probe that has found them
	until     time.Time // by the process's clock
}

// forListed returns the shortcut for some entries of a list. Due jobs that are ordered by time have no bound there.
func (sc shortcut) forListed(kinds []ListedKind) shortcut {
	sc.bounds = map[schema.QueueTriggerKey]LowerBounds{}
	for _, k := range kinds {
		if !k.IsTimed {
			bounds := lowerBoundsOf(nil, sc.storeTime)
			bounds[schema.ReadySection] = duePosition{-int64(k.Head.Priority), max(k.Head.Number, 1) - 1}
			sc.bounds[k.Key] = bounds
		}
	}
	return sc
}

func (sc shortcut) isOpen() bool { return sc.bounds != nil }

func newShortcut(view jobqueue.View, heads []schema.OccurrenceRow, now time.Time) shortcut {
	byKind := map[schema.QueueTriggerKey][]schema.OccurrenceRow{}
	for _, row := range heads {
		byKind[row.QueueTrigger()] = append(byKind[row.QueueTrigger()], row)
	}
	s := shortcut{bounds: map[schema.QueueTriggerKey]LowerBounds{}, storeTime: now}
	for _, k := range view.Triggers {
		s.bounds[k.Key()] = lowerBoundsOf(byKind[k.Key()], now)
	}
	return s
}

// tryShortcut times a trial probe that starts at the jobs which a slow full probe has found. If the trial is much
// faster than all recent probes, it opens that shortcut for the next claims.
func (s *Search) tryShortcut(ctx context.Context, view jobqueue.View, heads []schema.OccurrenceRow, times probeTimes, now time.Time) error {
	sc := newShortcut(view, heads, now)
	trial := s.newProbe(view, sc)
	began := time.Now()
	if err := s.Handle.DB.Read(ctx, &trial.heads.Read); err != nil {
		return err
	}
	if times.areSlowerThan(time.Since(began)) {
		sc.until = time.Now().Add(min(shortcutProbes*times.recent[0], longestShortcut))
		s.State.updateHints(s.request.Triggers, func(h *claimHints) { h.shortcut = sc })
	}
	return nil
}
