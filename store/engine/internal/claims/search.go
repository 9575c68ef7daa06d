package claims

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var firstInPhase = table.With(dueAfter, table.Show("queue_key number trigger_id phase at attempt acts event_store wake_at"))

// A dueTrigger is a trigger in a queue that had something to claim when it was probed.
type dueTrigger struct {
	schema.QueueTriggerRow
	scope  countersign.Scope // of its queue
	phases []schema.Phase    // a claim reads candidates only from these
	bounds lowerBounds       // where it begins to read in each phase; nil unless the probe took a shortcut
}

// A search finds the triggers that have something to claim, without a transaction. In a small scope it probes all triggers at once.
// In a large one it probes those that the wake index leads to, a few at a time.
type search struct {
	claimer *Claimer
	request occurrence.ClaimOccurrences
	state   *scopeState

	// index is nil until the scope has turned out to be large. From then on, all triggers come from it.
	index *wakeScan
	// shortcut is for the first probe of a small scope. It is zero afterwards, so a search never ends on a shortcut.
	shortcut shortcut
	// isDone says that the search has returned all due triggers that it can find.
	isDone bool
	// next is the least time after which a job becomes due, a lease ends or a limit lifts, of all that the search has seen. It is
	// at most an hour.
	next time.Duration
}

func newSearch(cl *Claimer, req occurrence.ClaimOccurrences, state *scopeState) *search {
	s := &search{claimer: cl, request: req, state: state, next: time.Hour}
	if sc := state.hintsOf(req.Triggers).shortcut; time.Now().Before(sc.until) {
		s.shortcut = sc
	}
	return s
}

func wantsTrigger(req occurrence.ClaimOccurrences, trigger string) bool {
	if len(req.Triggers) == 0 {
		return !jobstep.IsFlow(trigger) // only its own handler can run a flow
	}
	return slices.Contains(req.Triggers, trigger)
}

// settingsOf returns the limits of a trigger for claims. A flow is never quarantined: its worker holds one that keeps crashing.
func settingsOf(t schema.QueueTriggerRow) occurrence.Settings {
	settings := queuerules.WithDefaults(t.OwnSettings())
	if jobstep.IsFlow(t.Trigger) {
		settings.AttemptLimit = math.MaxInt
	}
	return settings
}

// nextTriggers returns the next due triggers. There can be none although the search is not done.
func (s *search) nextTriggers(ctx context.Context) ([]dueTrigger, error) {
	if s.index != nil {
		return s.nextIndexed(ctx)
	}
	var p probe
	var began time.Time
	sc := s.shortcut
	s.shortcut = shortcut{} // if it finds nothing, a full probe follows
	view, err := s.state.view.ReadSmall(ctx, s.claimer.handle.DB, func(known jobqueue.View) []*driver.Read {
		p = s.newProbe(known, sc)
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
	case sc.bounds == nil: // a full probe
		s.isDone = true
		s.state.noteOrdered(p.heads.Rows())
		return s.dueTriggers(view, p, now), s.tryShortcut(ctx, view, p, took, now)
	case now.Before(sc.storeTime): // the clock was set back, so new leases can be below the bounds
		return nil, nil
	}
	return s.dueTriggers(view, p, now), nil
}

// nextIndexed is nextTriggers in a large scope.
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

// findHeads returns the read for the first job of some triggers in each unfinished phase.
func findHeads(triggers []schema.QueueTriggerRow, sc shortcut) *table.Read[schema.OccurrenceRow] {
	heads := table.Find(firstInPhase)
	heads.Limit = 1
	for _, t := range triggers {
		bounds := sc.bounds[t.Key()]
		for _, phase := range jobqueue.Unfinished {
			// Finished jobs leave entries among the live leases, which no bound can skip. So ended leases wait for a full probe.
			if bounds == nil || phase != schema.Leased {
				heads.Add(bounds.lookUp(t, phase))
			}
		}
	}
	return heads
}

func (s *search) newProbe(view jobqueue.View, sc shortcut) probe {
	wanted := slices.DeleteFunc(slices.Clone(view.Triggers), func(t schema.QueueTriggerRow) bool {
		return !wantsTrigger(s.request, t.Trigger)
	})
	p := probe{heads: findHeads(wanted, sc), leases: table.Find(latestLeases), shortcut: sc}
	for _, t := range wanted {
		// A worker that polls a trigger at its limit needs no transaction to learn that.
		limit := queuerules.WithDefaults(t.Settings).LiveLeases
		if s.request.Wait > 0 && t.Leases >= limit && sc.bounds == nil {
			p.leases.Limit = max(p.leases.Limit, limit)
			p.leases.Add(t.In(schema.Leased))
		}
	}
	return p
}

// dueTriggers returns the triggers that are worth a transaction, by the results of a probe. It also lowers s.next.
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
		if phases[key] == nil {
			continue
		}
		tokens, untilToken := t.Bucket().Tokens(now)
		if untilToken > 0 {
			s.next = min(s.next, untilToken)
		}
		lane := queuerules.Lane{Settings: settingsOf(t), Live: live[key], Tokens: tokens}
		// A full trigger can have something to quarantine: after a lease has ended, or its limit was lowered.
		mayBeExhausted := attempts[key] >= lane.Settings.AttemptLimit || slices.Contains(phases[key], schema.Leased) || t.Leases == jobqueue.CountAgain
		mayQuarantine := mayBeExhausted && lane.Settings.Paused.At.IsZero()
		if lane.HasRoom() || mayQuarantine || lacksDefinition(t, s.request) { // a new definition can raise the limits
			due = append(due, dueTrigger{t, view.Scopes[t.Queue], phases[key], p.shortcut.bounds[key]})
		}
	}
	return due
}
