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

// A probe tells whether kinds are worth a transaction. It takes no locks, and reads one job in each section of a kind,
// however long the backlog is.
//
// # Steps
//
//  1. Read each kind's first ready, delayed and leased job ([Search.newProbe]). If a kind may be at its concurrency
//     limit, read its leases too.
//  2. If the first ready job is a requeued one, read the first ready job behind those ([completeHeads]).
//  3. List the kinds that have a due job and room for it, and find when the next job becomes due ([Search.applyProbe]).
//  4. Record how long the probe took. If probes have become slow, later ones may start at [LowerBounds]: see
//     shortcut.go.

// A DueKind is a job kind in one queue that had a due job when it was probed.
type DueKind struct {
	schema.QueueTriggerRow
	// Scope names the kind's queue.
	Scope countersign.Scope
	// Sections are the sections of the due index in which a claim looks for this kind's jobs.
	Sections []schema.Section
	// Bounds say where a claim starts to read in each section. They are nil unless the probe took a shortcut.
	Bounds LowerBounds

	// firstReady and firstRequeued are the first due jobs of their sections, or zero if there is none.
	firstReady    schema.OccurrenceRow
	firstRequeued schema.OccurrenceRow
	// firstTimed has the first delayed job and the first leased job, if they are due.
	firstTimed []schema.OccurrenceRow
	// mayQuarantine reports that a job may have used up its attempts, so a claim has work even if the limits are full.
	mayQuarantine bool
	// Scan has the kind's next limit keys with room. It is nil unless the kind has jobs in key buckets, or a limit per
	// key.
	Scan *KeyScan

	// Standing is the round-robin position of the kind's queue. It is zero until the kind is in a batch.
	Standing
}

// A probe has the reads that tell whether some kinds have due jobs, and room for them.
type probe struct {
	// heads finds each kind's first ready, delayed and leased job.
	heads *table.Read[schema.OccurrenceRow]
	// leases finds the newest leases of the kinds that may be at their concurrency limit.
	leases *table.Read[schema.OccurrenceRow]

	// shortcut has the positions at which the reads start. It is zero for a full probe.
	shortcut shortcut
}

// latestLeases finds the leases of a kind, beginning with those that end last.
var latestLeases = table.With(jobqueue.DueIndex, table.Reversed, table.Show("queue_key number trigger_id phase at"))

// firstInPhase finds the jobs of a kind and phase behind a position in the due index, with the columns that a probe
// needs.
var firstInPhase = table.With(jobqueue.DueAfter, table.Show("queue_key number trigger_id phase at attempt priority acts event_store wake_at limit_key due_at order_key"))

// newProbe returns the reads that probe those kinds of view that the request asks for.
func (s *Search) newProbe(view jobqueue.View, sc shortcut) probe {
	wanted := slices.DeleteFunc(slices.Clone(view.Triggers), func(k schema.QueueTriggerRow) bool {
		return !WantsKind(s.request, k.Trigger)
	})
	p := probe{heads: findHeads(wanted, sc), leases: table.Find(latestLeases), shortcut: sc}
	for _, k := range wanted {
		// Count the leases of a kind that may be full, so that a polling worker needs no transaction to learn that.
		limit := queuerules.WithDefaults(k.Settings).LiveLeases
		if s.request.Wait > 0 && k.Leases >= limit && !k.IsUnlimited() && sc.bounds == nil {
			p.leases.Limit = max(p.leases.Limit, limit)
			p.leases.Add(k.In(schema.Leased))
		}
	}
	return p
}

// WantsKind reports whether a claim asks for the jobs of a kind. A request that names no kinds asks for all except
// flows.
func WantsKind(req occurrence.ClaimOccurrences, kind string) bool {
	if len(req.Triggers) == 0 {
		return !jobstep.IsFlow(kind) // only its own handler can run a flow
	}
	return slices.Contains(req.Triggers, kind)
}

// findHeads returns the read for each kind's first ready, delayed and leased job. Run it, and pass it to completeHeads.
func findHeads(kinds []schema.QueueTriggerRow, sc shortcut) *table.Read[schema.OccurrenceRow] {
	heads := table.Find(firstInPhase)
	heads.Limit = 1
	for _, k := range kinds {
		bounds := sc.bounds[k.Key()]
		heads.Add(bounds.LookUp(k, bounds.firstSection()))
		heads.Add(bounds.LookUp(k, schema.DelayedSection))
		// Only a full probe looks for expired leases, because finished jobs leave deleted entries among the live
		// leases, which no bound can skip.
		if bounds == nil {
			heads.Add(bounds.LookUp(k, schema.LeasedSection))
		}
	}
	return heads
}

// completeHeads returns the first job of each section, given the finished read of findHeads. Requeued jobs hide the
// other ready ones from that read, so kinds that have any need a second read.
func completeHeads(ctx context.Context, db driver.Reader, found *table.Read[schema.OccurrenceRow], sc shortcut) ([]schema.OccurrenceRow, error) {
	heads := found.Rows()
	hidden := table.Find(firstInPhase)
	hidden.Limit = 1
	for _, head := range heads {
		if head.Section() == schema.RequeuedSection {
			k := schema.QueueTriggerRow{Queue: head.Queue, Trigger: head.Trigger}
			hidden.Add(sc.bounds[k.Key()].LookUp(k, schema.ReadySection))
		}
	}
	if hidden.LookUps.Len() == 0 {
		return heads, nil
	}
	err := db.Read(ctx, &hidden.Read)
	return append(heads, hidden.Rows()...), err
}

// applyProbe updates the list of due kinds from a probe's results. It lists the kinds that are worth a transaction, and
// sets aside those that are full or paused. It also lowers s.Next to the time until the next job is due.
func (s *Search) applyProbe(view jobqueue.View, p probe, found []schema.OccurrenceRow, now time.Time) {
	entries := map[schema.QueueTriggerKey]ListedKind{}
	heads := map[schema.QueueTriggerKey][]schema.OccurrenceRow{}
	live := map[schema.QueueTriggerKey]int{}
	attempts := map[schema.QueueTriggerKey]int{} // the most attempts among each kind's first due jobs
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
	for _, k := range view.Triggers {
		key := k.Key()
		s.Kinds.Update(view.Scopes[k.Queue], k)
		if heads[key] == nil {
			continue
		}
		if timer, ok := s.timers[key]; ok && entries[key].IsTimed { // the earliest job need not have the highest priority
			keepFirst(entries, timer)
		}
		due := &DueKind{QueueTriggerRow: k, Scope: view.Scopes[k.Queue], Bounds: p.shortcut.bounds[key]}
		due.setHeads(heads[key])
		tokens, untilToken := k.Bucket().Tokens(now)
		if untilToken > 0 {
			s.Next = min(s.Next, untilToken)
		}
		lane := queuerules.Lane{Settings: SettingsOf(k), Live: live[key], Tokens: tokens}
		// Even a full kind can have a job to quarantine, after a lease has expired or the attempt limit was lowered.
		due.mayQuarantine = attempts[key] >= lane.Settings.AttemptLimit || slices.Contains(due.Sections, schema.LeasedSection)
		mayQuarantine := (due.mayQuarantine || k.Leases == jobqueue.CountAgain) && lane.Settings.Paused.At.IsZero()
		// A full kind also stays if the claim brings a new definition, which can raise its limits.
		if s.ignoresLimits || lane.HasRoom() || mayQuarantine || jobqueue.LacksDefinition(k, s.request) {
			s.probed[key] = due
			s.list.Set(entries[key], k.Turn)
		} else {
			s.Obstacles.AddFull(jobhost.Limit{Scope: view.Scopes[k.Queue], Trigger: k.Trigger}, untilToken)
			s.SetAside(key)
			if jobqueue.HasInheritedPause(k) {
				s.Inherited = append(s.Inherited, k)
			}
		}
	}
	s.applyTurns(view.Triggers)
}

// entryOf returns the due list's entry for a kind whose first due job is job.
func (s *Search) entryOf(job schema.OccurrenceRow) ListedKind {
	key := job.QueueTrigger()
	head := queuerules.Candidate{Number: job.Number, Rank: job.RequeuedRank(), Priority: job.Priority}
	head.IsCompensation = Compensates(s.request, key) && head.Rank == 0
	return ListedKind{Key: key, Limits: s.seen.NamesOf(key.Trigger), Head: head, IsTimed: job.Section() != schema.ReadySection || job.IsInSlot()}
}

// Compensates reports whether a claim treats a kind's jobs as compensations, which undo the failed jobs of another
// kind.
func Compensates(req occurrence.ClaimOccurrences, key schema.QueueTriggerKey) bool {
	compensated := jobqueue.CompensatedKey(key)
	return compensated != key && req.Definitions[compensated.Trigger].GivesUp
}

// keepFirst adds k to entries. If its kind already has an entry, the job that would be picked first stays as the head.
func keepFirst(entries map[schema.QueueTriggerKey]ListedKind, k ListedKind) {
	if old, ok := entries[k.Key]; ok {
		k.IsTimed = k.IsTimed || old.IsTimed
		if old.Head.Compare(k.Head) < 0 {
			k.Head = old.Head
		}
	}
	entries[k.Key] = k
}

// SettingsOf returns the limits that a claim applies to a kind, with their defaults. A flow has no attempt limit,
// because it is never quarantined: its worker holds a flow that keeps crashing.
func SettingsOf(k schema.QueueTriggerRow) occurrence.Settings {
	settings := queuerules.WithDefaults(k.Settings)
	if jobstep.IsFlow(k.Trigger) {
		settings.AttemptLimit = math.MaxInt
	}
	return settings
}

// applyTurns moves queues back in the list to the round-robin turns that these kinds' rows have stored. It ignores the
// kinds that the request does not ask for.
func (s *Search) applyTurns(kinds []schema.QueueTriggerRow) {
	for _, k := range kinds {
		if k.Turn > 0 && WantsKind(s.request, k.Trigger) {
			s.list.MoveBack(LineOf(s.seen, k.Key()), k.Turn)
		}
	}
}

// setHeads stores the first due job of each section, and adds those sections to the ones that a claim reads.
func (k *DueKind) setHeads(heads []schema.OccurrenceRow) {
	for _, head := range heads {
		k.AddSections(head.Section())
		switch head.Section() {
		case schema.RequeuedSection:
			k.firstRequeued = head
		case schema.ReadySection:
			k.firstReady = head
		default:
			k.firstTimed = append(k.firstTimed, head)
		}
		if head.Phase == schema.Delayed { // another claim can move it to the ready jobs
			head.SetReady(k.Scope.EventStore, false)
			k.AddSections(head.Section())
		}
	}
}

// Heads returns the first due job of each section, as the probe has found them.
func (k *DueKind) Heads() []schema.OccurrenceRow {
	heads := append([]schema.OccurrenceRow{k.firstRequeued, k.firstReady}, k.firstTimed...)
	return slices.DeleteFunc(heads, func(job schema.OccurrenceRow) bool { return job.Number == 0 })
}

// AddSections adds to the sections that a claim reads. It allocates a new slice, so copies of the DueKind don't change.
func (k *DueKind) AddSections(more ...schema.Section) {
	k.Sections = slices.Concat(k.Sections, more)
	slices.Sort(k.Sections)
	k.Sections = slices.Compact(k.Sections)
}

// dropSection removes one of the sections that a claim reads. Copies of the DueKind don't change.
func (k *DueKind) dropSection(section schema.Section) {
	k.Sections = slices.DeleteFunc(slices.Clone(k.Sections), func(s schema.Section) bool { return s == section })
}

// A duePosition is a position in one phase of the due index.
type duePosition struct {
	At     int64
	number uint64
}

// LowerBounds have the position in each section of a kind behind which reads start. A section without a bound is read
// from its beginning.
type LowerBounds map[schema.Section]duePosition

// LookUp returns the index key from which to read a section of a kind: its lower bound, or else the start of the
// section.
func (b LowerBounds) LookUp(k schema.QueueTriggerRow, section schema.Section) schema.OccurrenceRow {
	row := k.In(section.Phase())
	row.At = section.Start()
	if bound, ok := b[section]; ok {
		row.At = bound.At
		row.Number = bound.number
	}
	return row
}

// firstSection returns the section in which a probe starts to look for a ready job. That is the requeued one, unless
// the bounds show that it was empty.
func (b LowerBounds) firstSection() schema.Section {
	_, hadRequeued := b[schema.RequeuedSection]
	if _, isBounded := b[schema.ReadySection]; isBounded && !hadRequeued {
		return schema.ReadySection
	}
	return schema.RequeuedSection
}

// probeTimes has the durations of the full probes for one set of kinds. They show when a shortcut may pay.
type probeTimes struct {
	// claimed counts the jobs that the claims for these kinds have leased.
	claimed int
	// fastest is the shortest duration of any full probe, or zero before the first.
	fastest time.Duration
	// recent has the latest durations, newest first. Unused elements are zero.
	recent [recentProbes]time.Duration
}

// addProbeTime records how long a full probe took, ends the current shortcut, and returns the updated times.
func (s *Search) addProbeTime(took time.Duration) (times probeTimes) {
	s.State.updateHints(s.request.Triggers, func(h *claimHints) {
		h.shortcut = shortcut{}
		h.times.add(took)
		times = h.times
	})
	return times
}

func (t *probeTimes) add(took time.Duration) {
	if t.fastest == 0 || took < t.fastest {
		t.fastest = took
	}
	copy(t.recent[1:], t.recent[:])
	t.recent[0] = took
}

// areSlowerThan reports whether each recent probe took more than slowProbe times as long as other. It is false until
// enough jobs were claimed for their deleted index entries to be the cause.
func (t *probeTimes) areSlowerThan(other time.Duration) bool {
	return t.claimed >= shortcutAfterJobs && slices.Min(t.recent[:]) > slowProbe*other
}
