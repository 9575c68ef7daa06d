package search

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A DueTrigger is a trigger in a queue that had something to claim when it was probed.
type DueTrigger struct {
	schema.QueueTriggerRow
	Scope    countersign.Scope // of its queue
	Sections []schema.Section  // a claim reads candidates only from these
	Bounds   LowerBounds       // where it begins to read in each phase; nil unless the probe took a shortcut

	// These are for named limits and keys.
	firstReady    schema.OccurrenceRow   // zero if there is none that is due
	firstRequeued schema.OccurrenceRow   // likewise
	firstTimed    []schema.OccurrenceRow // the due one of each other section
	mayQuarantine bool                   // so a claim is worth while without room
	Scan          *KeyScan               // nil unless it has jobs in slots, or a limit per key

	Standing // of its queue; zero until the trigger is in a batch
}

// A probe is the reads that tell whether triggers are due.
type probe struct {
	heads  *table.Read[schema.OccurrenceRow] // the first job in each unfinished phase
	leases *table.Read[schema.OccurrenceRow] // of the triggers that may be at their limit

	shortcut shortcut // that it takes, or zero
}

var latestLeases = table.With(jobqueue.DueIndex, table.Reversed, table.Show("queue_key number trigger_id phase at"))

var firstInPhase = table.With(jobqueue.DueAfter, table.Show("queue_key number trigger_id phase at attempt priority acts event_store wake_at limit_key due_at order_key"))

func (s *Search) newProbe(view jobqueue.View, sc shortcut) probe {
	wanted := slices.DeleteFunc(slices.Clone(view.Triggers), func(t schema.QueueTriggerRow) bool {
		return !WantsTrigger(s.request, t.Trigger)
	})
	p := probe{heads: findHeads(wanted, sc), leases: table.Find(latestLeases), shortcut: sc}
	for _, t := range wanted {
		// A worker that polls a trigger at its limit needs no transaction to learn that.
		limit := queuerules.WithDefaults(t.Settings).LiveLeases
		if s.request.Wait > 0 && t.Leases >= limit && !t.IsUnlimited() && sc.bounds == nil {
			p.leases.Limit = max(p.leases.Limit, limit)
			p.leases.Add(t.In(schema.Leased))
		}
	}
	return p
}

// WantsTrigger reports whether a claim takes the jobs of a trigger.
func WantsTrigger(req occurrence.ClaimOccurrences, trigger string) bool {
	if len(req.Triggers) == 0 {
		return !jobstep.IsFlow(trigger) // only its own handler can run a flow
	}
	return slices.Contains(req.Triggers, trigger)
}

// findHeads returns the read for the first job of some triggers in each unfinished phase. Pass it to completeHeads.
func findHeads(triggers []schema.QueueTriggerRow, sc shortcut) *table.Read[schema.OccurrenceRow] {
	heads := table.Find(firstInPhase)
	heads.Limit = 1
	for _, t := range triggers {
		bounds := sc.bounds[t.Key()]
		heads.Add(bounds.LookUp(t, bounds.firstSection()))
		heads.Add(bounds.LookUp(t, schema.DelayedSection))
		// Finished jobs leave entries among the live leases, which no bound can skip. So ended leases wait for a full probe.
		if bounds == nil {
			heads.Add(bounds.LookUp(t, schema.LeasedSection))
		}
	}
	return heads
}

// completeHeads returns the first job of each section. Only triggers with requeued jobs pay for a second read, which looks behind those.
func completeHeads(ctx context.Context, db driver.Reader, found *table.Read[schema.OccurrenceRow], sc shortcut) ([]schema.OccurrenceRow, error) {
	heads := found.Rows()
	hidden := table.Find(firstInPhase)
	hidden.Limit = 1
	for _, head := range heads {
		if head.Section() == schema.RequeuedSection {
			t := schema.QueueTriggerRow{Queue: head.Queue, Trigger: head.Trigger}
			hidden.Add(sc.bounds[t.Key()].LookUp(t, schema.ReadySection))
		}
	}
	if hidden.LookUps.Len() == 0 {
		return heads, nil
	}
	err := db.Read(ctx, &hidden.Read)
	return append(heads, hidden.Rows()...), err
}

// noteProbe corrects the list by the results of a probe: only the triggers that are worth a transaction stay. It also lowers s.next.
func (s *Search) noteProbe(view jobqueue.View, p probe, found []schema.OccurrenceRow, now time.Time) {
	entries := map[schema.QueueTriggerKey]ListedTrigger{}
	heads := map[schema.QueueTriggerKey][]schema.OccurrenceRow{}
	live := map[schema.QueueTriggerKey]int{}
	attempts := map[schema.QueueTriggerKey]int{} // the most among the first due occurrences
	for _, row := range found {
		key := row.QueueTrigger()
		switch {
		case row.IsDue(now):
			heads[key] = append(heads[key], row)
			attempts[key] = max(attempts[key], row.CountedAttempts())
			keepFirst(entries, s.entryOf(row))
		case !row.IsBlocked():
			s.Next = min(s.Next, time.UnixMicro(row.At).Sub(now))
			s.Observer.SawLaterJob(row, now)
		}
	}
	for row := range p.leases.Each {
		if row.At > now.UnixMicro() {
			live[row.QueueTrigger()]++
		}
	}
	for _, t := range view.Triggers {
		key := t.Key()
		s.Kinds.Note(view.Scopes[t.Queue], t)
		if heads[key] == nil {
			continue
		}
		if timer, ok := s.timers[key]; ok && entries[key].IsTimed { // the first by time need not be the first by priority
			keepFirst(entries, timer)
		}
		due := &DueTrigger{QueueTriggerRow: t, Scope: view.Scopes[t.Queue], Bounds: p.shortcut.bounds[key]}
		due.setHeads(heads[key])
		tokens, untilToken := t.Bucket().Tokens(now)
		if untilToken > 0 {
			s.Next = min(s.Next, untilToken)
		}
		lane := queuerules.Lane{Settings: SettingsOf(t), Live: live[key], Tokens: tokens}
		// A full trigger can have something to quarantine: after a lease has ended, or its limit was lowered.
		due.mayQuarantine = attempts[key] >= lane.Settings.AttemptLimit || slices.Contains(due.Sections, schema.LeasedSection)
		mayQuarantine := (due.mayQuarantine || t.Leases == jobqueue.CountAgain) && lane.Settings.Paused.At.IsZero()
		if s.ignoresLimits || lane.HasRoom() || mayQuarantine || jobqueue.LacksDefinition(t, s.request) { // a new definition can raise the limits
			s.probed[key] = due
			s.list.Set(entries[key], t.Turn)
		} else {
			s.Obstacles.NoteFull(jobhost.Limit{Scope: view.Scopes[t.Queue], Trigger: t.Trigger}, untilToken)
			s.SetAside(key)
			if jobqueue.HasInheritedPause(t) {
				s.Inherited = append(s.Inherited, t)
			}
		}
	}
	s.noteTurns(view.Triggers)
}

// entryOf returns the entry of a trigger whose first due job is this one.
func (s *Search) entryOf(job schema.OccurrenceRow) ListedTrigger {
	key := job.QueueTrigger()
	head := queuerules.Candidate{Number: job.Number, Rank: job.RequeuedRank(), Priority: job.Priority}
	head.IsCompensation = Compensates(s.request, key) && head.Rank == 0
	return ListedTrigger{Key: key, Limits: s.seen.NamesOf(key.Trigger), Head: head, IsTimed: job.Section() != schema.ReadySection || job.IsInSlot()}
}

// Compensates reports whether a claim takes the jobs of a trigger as compensations.
func Compensates(req occurrence.ClaimOccurrences, key schema.QueueTriggerKey) bool {
	compensated := jobqueue.CompensatedKey(key)
	return compensated != key && req.Definitions[compensated.Trigger].GivesUp
}

// keepFirst merges an entry into that of the same trigger.
func keepFirst(entries map[schema.QueueTriggerKey]ListedTrigger, t ListedTrigger) {
	if old, ok := entries[t.Key]; ok {
		t.IsTimed = t.IsTimed || old.IsTimed
		if old.Head.Compare(t.Head) < 0 {
			t.Head = old.Head
		}
	}
	entries[t.Key] = t
}

// SettingsOf returns the limits of a trigger for claims. A flow is never quarantined: its worker holds one that keeps crashing.
func SettingsOf(t schema.QueueTriggerRow) occurrence.Settings {
	settings := queuerules.WithDefaults(t.Settings)
	if jobstep.IsFlow(t.Trigger) {
		settings.AttemptLimit = math.MaxInt
	}
	return settings
}

// noteTurns tells the list when the queues of some triggers were served. The turns of other workers' triggers don't count.
func (s *Search) noteTurns(triggers []schema.QueueTriggerRow) {
	for _, t := range triggers {
		if t.Turn > 0 && WantsTrigger(s.request, t.Trigger) {
			s.list.NoteServed(LineOf(s.seen, t.Key()), t.Turn)
		}
	}
}

// setHeads takes the first job of each section that has a due one.
func (t *DueTrigger) setHeads(heads []schema.OccurrenceRow) {
	for _, head := range heads {
		t.AddSections(head.Section())
		switch head.Section() {
		case schema.RequeuedSection:
			t.firstRequeued = head
		case schema.ReadySection:
			t.firstReady = head
		default:
			t.firstTimed = append(t.firstTimed, head)
		}
		if head.Phase == schema.Delayed { // another claim can move it
			head.SetReady(t.Scope.EventStore, false)
			t.AddSections(head.Section())
		}
	}
}

// Heads returns what setHeads was given.
func (t *DueTrigger) Heads() []schema.OccurrenceRow {
	heads := append([]schema.OccurrenceRow{t.firstRequeued, t.firstReady}, t.firstTimed...)
	return slices.DeleteFunc(heads, func(job schema.OccurrenceRow) bool { return job.Number == 0 })
}

// AddSections leaves the copies of the trigger as they are, and so does dropSection.
func (t *DueTrigger) AddSections(more ...schema.Section) {
	t.Sections = slices.Concat(t.Sections, more)
	slices.Sort(t.Sections)
	t.Sections = slices.Compact(t.Sections)
}

func (t *DueTrigger) dropSection(section schema.Section) {
	t.Sections = slices.DeleteFunc(slices.Clone(t.Sections), func(s schema.Section) bool { return s == section })
}

// A duePosition is a position in one phase of the due index.
type duePosition struct {
	At     int64
	number uint64
}

// LowerBounds say after which position the scans of a trigger begin in each section. Without a bound, they read all of it.
type LowerBounds map[schema.Section]duePosition

// LookUp returns the look-up for the jobs after the bound.
func (b LowerBounds) LookUp(t schema.QueueTriggerRow, section schema.Section) schema.OccurrenceRow {
	row := t.In(section.Phase())
	row.At = section.Start()
	if bound, ok := b[section]; ok {
		row.At = bound.At
		row.Number = bound.number
	}
	return row
}

// firstSection returns where a probe looks for the first ready job.
func (b LowerBounds) firstSection() schema.Section {
	_, hadRequeued := b[schema.RequeuedSection]
	if _, isBounded := b[schema.ReadySection]; isBounded && !hadRequeued {
		return schema.ReadySection
	}
	return schema.RequeuedSection
}

// probeTimes has how long the full probes of the claims for the same triggers took.
type probeTimes struct {
	claimed int                         // how many jobs these claims have leased
	fastest time.Duration               // of all; zero before the first
	recent  [recentProbes]time.Duration // the newest first; zero where there was none yet
}

func (t *probeTimes) add(took time.Duration) {
	if t.fastest == 0 || took < t.fastest {
		t.fastest = took
	}
	copy(t.recent[1:], t.recent[:])
	t.recent[0] = took
}

// areSlowerThan reports whether all recent probes took much longer.
func (t *probeTimes) areSlowerThan(other time.Duration) bool {
	return t.claimed >= shortcutAfterJobs && slices.Min(t.recent[:]) > slowProbe*other
}
