package claims

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var firstInPhase = dueBehind.Show("queue_key number trigger_id phase at attempt acts event_store wake_at")

// A dueTrigger is a trigger in a queue that has something to claim.
type dueTrigger struct {
	schema.QueueTriggerRow
	scope  countersign.Scope
	phases []schema.Phase // in which something is due
	floors floors
}

// A search finds the triggers that have something to claim, without a transaction. In a small scope it looks at all triggers.
// In a large one it takes them from the wake index, a few at a time.
type search struct {
	claimer  *Claimer
	request  occurrence.ClaimOccurrences
	state    *scopeState
	index    *wakeScan // nil in a small scope
	shortcut shortcut  // for the next look at a small scope, or zero

	isDone bool          // it has returned all due triggers
	next   time.Duration // until another job is due, or a lease ends
}

func newSearch(cl *Claimer, req occurrence.ClaimOccurrences, state *scopeState) *search {
	s := &search{claimer: cl, request: req, state: state, next: time.Hour}
	if cut := state.recall(req.Triggers).shortcut; time.Now().Before(cut.until) {
		s.shortcut = cut
	}
	return s
}

func wantsTrigger(req occurrence.ClaimOccurrences, trigger string) bool {
	return len(req.Triggers) == 0 || slices.Contains(req.Triggers, trigger)
}

// nextTriggers returns the next due triggers. There can be none although the search is not done.
func (s *search) nextTriggers(ctx context.Context) ([]dueTrigger, error) {
	if s.index != nil {
		return s.nextIndexed(ctx)
	}
	var p probe
	var began time.Time
	cut := s.shortcut
	s.shortcut = shortcut{} // if it finds nothing, a full look follows
	view, err := s.state.view.ReadSmall(ctx, s.claimer.handle.DB, func(known jobqueue.View) []*driver.Read {
		p = s.newProbe(known, cut)
		began = time.Now()
		return []*driver.Read{&p.heads.Read, &p.leases.Read}
	})
	if err != nil {
		return nil, err
	}
	took := time.Since(began)
	now, err := s.claimer.handle.DB.Now(ctx)
	if err != nil {
		return nil, err
	}
	switch {
	case view.IsLarge():
		s.index = newWakeScan(s.claimer, s.request, s.state, view, now)
		return s.nextIndexed(ctx)
	case cut.floors == nil:
		s.isDone = true
		s.state.noteOrdered(p.heads.Rows())
		return s.dueTriggers(view, p, now), s.tryShortcut(ctx, view, p, took, now)
	case now.Before(cut.storeTime): // the clock was set back, so new leases can be below the floors
		return nil, nil
	}
	return s.dueTriggers(view, p, now), nil
}

func (s *search) nextIndexed(ctx context.Context) ([]dueTrigger, error) {
	keys, err := s.index.nextKeys(ctx)
	if err != nil {
		return nil, err
	}
	s.isDone = s.index.isDone()
	s.next = min(s.next, s.index.next)
	if len(keys) == 0 {
		return nil, nil
	}
	view, err := jobqueue.ReadView(ctx, s.claimer.handle.DB, s.request.Scope, keys)
	if err != nil {
		return nil, err
	}
	p := s.newProbe(view, shortcut{})
	if err := s.claimer.handle.DB.Read(ctx, &p.heads.Read, &p.leases.Read); err != nil {
		return nil, err
	}
	now, err := s.claimer.handle.DB.Now(ctx)
	if err != nil {
		return nil, err
	}
	s.state.noteUnindexed(keys, p.heads.Rows(), now)
	return s.dueTriggers(view, p, now), nil
}

// A probe is the reads that tell whether triggers are due.
type probe struct {
	heads  *table.Read[schema.OccurrenceRow] // the first job in each unfinished phase
	leases *table.Read[schema.OccurrenceRow] // of the triggers that may be at their limit

	shortcut shortcut // that it takes, or zero
}

func findHeads(triggers []schema.QueueTriggerRow, cut shortcut) *table.Read[schema.OccurrenceRow] {
	heads := firstInPhase.Find()
	heads.Limit = 1
	for _, t := range triggers {
		floors := cut.floors[t.Key()]
		for _, phase := range jobqueue.Unfinished {
			// Finished jobs leave entries among the live leases, which no floor can skip. So ended leases wait for a full look.
			if floors == nil || phase != schema.Leased {
				heads.Add(floors.lookUp(t, phase))
			}
		}
	}
	return heads
}

func (s *search) newProbe(view jobqueue.View, cut shortcut) probe {
	wanted := slices.DeleteFunc(slices.Clone(view.Triggers), func(t schema.QueueTriggerRow) bool {
		return !wantsTrigger(s.request, t.Trigger)
	})
	p := probe{heads: findHeads(wanted, cut), leases: latestLeases.Find(), shortcut: cut}
	for _, t := range wanted {
		// A worker that polls a trigger at its limit needs no transaction to learn that.
		limit := queuerules.WithDefaults(t.Settings).LiveLeases
		if s.request.Wait > 0 && t.Leases >= limit && cut.floors == nil {
			p.leases.Limit = max(p.leases.Limit, limit)
			p.leases.Add(t.In(schema.Leased))
		}
	}
	return p
}

// dueTriggers evaluates a probe.
func (s *search) dueTriggers(view jobqueue.View, p probe, now time.Time) (due []dueTrigger) {
	phases := map[schema.QueueTriggerKey][]schema.Phase{}
	live := map[schema.QueueTriggerKey]int{}
	attempts := map[schema.QueueTriggerKey]int{} // the most among the first due occurrences
	for row := range p.heads.Each {
		key := row.QueueTrigger()
		switch {
		case row.IsDue(now):
			phases[key] = append(phases[key], row.Phase)
			attempts[key] = max(attempts[key], row.CountedAttempts())
		case !row.IsBlocked():
			s.next = min(s.next, time.UnixMicro(row.At).Sub(now))
		}
	}
	for row := range p.leases.Each {
		if row.At > now.UnixMicro() {
			live[row.QueueTrigger()]++
		}
	}
	for _, t := range view.Triggers {
		key := t.Key()
		rule := queuerules.Lane{Settings: queuerules.WithDefaults(t.Settings), Live: live[key]}
		var untilToken time.Duration
		rule.Tokens, untilToken = t.Bucket().Tokens(now)
		if phases[key] != nil && untilToken > 0 {
			s.next = min(s.next, untilToken)
		}
		// A full trigger can have something to quarantine: after a lease has ended, or its limit was lowered.
		mayQuarantine := attempts[key] >= rule.Settings.AttemptLimit || slices.Contains(phases[key], schema.Leased) || t.Leases == jobqueue.CountAgain
		if phases[key] != nil && (rule.HasRoom() || mayQuarantine && t.Paused.At.IsZero() || lacksDefinition(t, s.request)) {
			due = append(due, dueTrigger{t, view.Scopes[t.Queue], phases[key], p.shortcut.floors[key]})
		}
	}
	return due
}
