package claims

import (
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var firstInPhase = table.With(dueAfter, table.Show("queue_key number trigger_id phase at attempt priority acts event_store wake_at limit_key"))

// A dueTrigger is a trigger in a queue that had something to claim when it was probed.
type dueTrigger struct {
	schema.QueueTriggerRow
	scope  countersign.Scope // of its queue
	phases []schema.Phase    // a claim reads candidates only from these
	bounds lowerBounds       // where it begins to read in each phase; nil unless the probe took a shortcut

	// These are for named limits and keys.
	firstReady    schema.OccurrenceRow   // zero if there is none that is due
	firstTimed    []schema.OccurrenceRow // the due one of each other phase
	mayQuarantine bool                   // so a claim is worth while without room
	scan          *keyScan               // nil unless it has jobs in slots, or a limit per key

	standing // of its queue; zero until the trigger is in a batch
}

// setHeads takes the first job of each phase that has a due one, in the order of the phases.
func (t *dueTrigger) setHeads(heads []schema.OccurrenceRow) {
	t.firstTimed = heads
	if len(heads) > 0 && heads[0].Phase == schema.Ready {
		t.firstReady = heads[0]
		t.firstTimed = heads[1:]
	}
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

// noteProbe corrects the list by the results of a probe: only the triggers that are worth a transaction stay. It also lowers s.next.
func (s *search) noteProbe(view jobqueue.View, p probe, now time.Time) {
	entries := map[schema.QueueTriggerKey]listedTrigger{}
	phases := map[schema.QueueTriggerKey][]schema.Phase{}
	heads := map[schema.QueueTriggerKey][]schema.OccurrenceRow{}
	live := map[schema.QueueTriggerKey]int{}
	attempts := map[schema.QueueTriggerKey]int{} // the most among the first due occurrences
	for row := range p.heads.Each {
		key := row.QueueTrigger()
		switch {
		case row.IsDue(now):
			phases[key] = append(phases[key], row.Phase)
			heads[key] = append(heads[key], row)
			attempts[key] = max(attempts[key], row.CountedAttempts())
			keepFirst(entries, s.entryOf(row))
		case !row.IsBlocked():
			s.next = min(s.next, time.UnixMicro(row.At).Sub(now))
			s.state.clock.noteJob(row, now)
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
		if timer, ok := s.timers[key]; ok && entries[key].isTimed { // the first by time need not be the first by priority
			keepFirst(entries, timer)
		}
		if slices.Contains(phases[key], schema.Delayed) && !slices.Contains(phases[key], schema.Ready) {
			phases[key] = append(phases[key], schema.Ready) // another claim can move the jobs there
		}
		tokens, untilToken := t.Bucket().Tokens(now)
		if untilToken > 0 {
			s.next = min(s.next, untilToken)
		}
		lane := queuerules.Lane{Settings: settingsOf(t), Live: live[key], Tokens: tokens}
		// A full trigger can have something to quarantine: after a lease has ended, or its limit was lowered.
		mayBeExhausted := attempts[key] >= lane.Settings.AttemptLimit || slices.Contains(phases[key], schema.Leased)
		mayQuarantine := (mayBeExhausted || t.Leases == jobqueue.CountAgain) && lane.Settings.Paused.At.IsZero()
		if s.ignoresLimits || lane.HasRoom() || mayQuarantine || lacksDefinition(t, s.request) { // a new definition can raise the limits
			due := &dueTrigger{QueueTriggerRow: t, scope: view.Scopes[t.Queue], phases: phases[key], bounds: p.shortcut.bounds[key], mayQuarantine: mayBeExhausted}
			due.setHeads(heads[key])
			s.probed[key] = due
			s.list.set(entries[key])
		} else {
			s.obstacles.noteFull(jobhost.Limit{Scope: view.Scopes[t.Queue], Trigger: t.Trigger}, untilToken)
			s.setAside(key)
		}
	}
	s.noteTurns(view.Triggers)
}

// entryOf returns the entry of a trigger whose first due job is this one.
func (s *search) entryOf(job schema.OccurrenceRow) listedTrigger {
	key := job.QueueTrigger()
	head := queuerules.Candidate{Number: job.Number, Priority: job.Priority, IsCompensation: compensates(s.request, key)}
	return listedTrigger{key: key, limits: s.seen.NamesOf(key.Trigger), head: head, isTimed: job.Phase != schema.Ready || job.IsInSlot()}
}

// keepFirst merges an entry into that of the same trigger.
func keepFirst(entries map[schema.QueueTriggerKey]listedTrigger, t listedTrigger) {
	if old, ok := entries[t.key]; ok {
		t.isTimed = t.isTimed || old.isTimed
		if old.head.Compare(t.head) < 0 {
			t.head = old.head
		}
	}
	entries[t.key] = t
}

// noteTurns tells the list when the queues of some triggers were served. The turns of other workers' triggers don't count.
func (s *search) noteTurns(triggers []schema.QueueTriggerRow) {
	for _, t := range triggers {
		if t.Turn > 0 && wantsTrigger(s.request, t.Trigger) {
			s.list.noteServed(lineOf(s.seen, t.Key()), t.Turn)
		}
	}
}
