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

// A probe is the read that tells whether job kinds have due jobs, and so are worth a claim's transaction. It takes no
// locks. However long the backlog is, it reads one job in each section of the due index: a kind's requeued, ready,
// delayed and leased jobs.
//
// # Steps
//
//  1. Read each kind's first ready, delayed and leased job ([Search.newProbe]). If a kind may be at its concurrency
//     limit, read its leases too.
//  2. If the first ready job is a requeued one, also read the first ready job behind the requeued ones
//     ([completeHeads]).
//  3. List the kinds that have a due job which their limits let start, and find when the next job becomes due
//     ([Search.applyProbe]).
//  4. Record how long the probe took. If deleted index entries have made probes slow, later ones may start behind those
//     entries, at [LowerBounds]: see shortcut.go.

// A DueKind is a job kind in one queue that had a due job when a search read its first jobs.
type DueKind struct {
	schema.QueueTriggerRow
	// Scope names the kind's queue.
	Scope countersign.Scope
	// Sections are the ranges of the index of due jobs (requeued, ready, delayed or leased) in which a claim looks for
	// this kind's jobs.
	Sections []schema.Section
	// Bounds are the index positions at which a claim starts to read this kind's due jobs, to skip the entries of
	// deleted rows. If Bounds is nil, the claim reads from the beginning.
	Bounds LowerBounds

	// firstReady and firstRequeued are the kind's first ready job and its first requeued job. Each is zero if no such
	// job is due.
	firstReady    schema.OccurrenceRow
	firstRequeued schema.OccurrenceRow
	// firstTimed has the first delayed job and the first leased job, if they are due.
	firstTimed []schema.OccurrenceRow
	// mayQuarantine reports that a due job may have used up its attempts. A claim must then quarantine that job, even
	// if the kind's limits are full.
	mayQuarantine bool
	// Scan tells a claim which limit keys to lease this kind's jobs from next. A per-key limit counts jobs by limit
	// key, and these keys have free capacity. Scan is nil unless the kind has such a limit, or has jobs that are
	// indexed by limit key.
	Scan *KeyScan

	// Standing is the place of the kind and of its queue in the round-robin order in which claims lease jobs. It is
	// zero until the search hands the kind to a claim.
	Standing
}

// A probe has the queries that tell whether some job kinds have due jobs, and whether their concurrency limits let one
// start.
type probe struct {
	// heads finds each kind's first ready, delayed and leased job.
	heads *table.Read[schema.OccurrenceRow]
	// leases finds the newest leases of the kinds that may be at their concurrency limit.
	leases *table.Read[schema.OccurrenceRow]

	// shortcut has the index positions at which the queries start, to skip deleted entries. It is zero if they start at
	// the beginning.
	shortcut shortcut
}

// latestLeases finds the leases of a kind, beginning with those that end last.
var latestLeases = table.With(jobqueue.DueIndex, table.Reversed, table.Show("queue_key number trigger_id phase at"))

// firstInPhase finds a kind's jobs in one phase (ready, delayed or leased) behind a position in the index of due jobs.
// It returns only the columns that a search needs.
var firstInPhase = table.With(jobqueue.DueAfter, table.Show("queue_key number trigger_id phase at attempt priority acts event_store wake_at limit_key due_at order_key"))

// newProbe returns the queries that tell which job kinds have due jobs. They cover the kinds in view that the worker's
// request asks for.
func (s *Search) newProbe(view jobqueue.View, sc shortcut) probe {
	wanted := slices.DeleteFunc(slices.Clone(view.Triggers), func(k schema.QueueTriggerRow) bool {
		return !WantsKind(s.request, k.Trigger)
	})
	p := probe{heads: findHeads(wanted, sc), leases: table.Find(latestLeases), shortcut: sc}
	for _, k := range wanted {
		// Count the leases of a kind that may be at its concurrency limit, so that a polling worker needs no
		// transaction to learn that.
		limit := queuerules.WithDefaults(k.Settings).LiveLeases
		if s.request.Wait > 0 && k.Leases >= limit && !k.IsUnlimited() && sc.bounds == nil {
			p.leases.Limit = max(p.leases.Limit, limit)
			p.leases.Add(k.In(schema.Leased))
		}
	}
	return p
}

// WantsKind reports whether a claim asks for the jobs of a kind. A request that names no kinds asks for all kinds
// except those of flows (workflows).
func WantsKind(req occurrence.ClaimOccurrences, kind string) bool {
	if len(req.Triggers) == 0 {
		// A request that names no job kinds gets no workflows, because only a workflow's own handler can run it.
		return !jobstep.IsFlow(kind)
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
		// Read the kind's first leased job, to find an expired lease. Leave that out if this search skips deleted index
		// entries by starting at cached positions (bounds). For leases, no position can skip them, because finished
		// jobs leave deleted entries between the live leases.
		if bounds == nil {
			heads.Add(bounds.LookUp(k, schema.LeasedSection))
		}
	}
	return heads
}

// completeHeads returns each job kind's first requeued, ready, delayed and leased job. found is the finished query from
// findHeads. That query returns a kind's first requeued job in place of its first ready job, so completeHeads reads the
// ready job for such kinds.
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

// applyProbe updates the list of due kinds from found, the first jobs of each kind. It lists the kinds that are worth a
// claim's transaction, and leaves out those that are paused or at their limits. It also lowers s.Next to the time until
// the next job is due.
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
		// Delayed jobs are read by due time, so the kind's first one need not have the highest priority. s.timers may
		// have a due job of this kind that should run earlier. If so, rank the kind by that job.
		if timer, ok := s.timers[key]; ok && entries[key].IsTimed {
			keepFirst(entries, timer)
		}
		due := &DueKind{QueueTriggerRow: k, Scope: view.Scopes[k.Queue], Bounds: p.shortcut.bounds[key]}
		due.setHeads(heads[key])
		tokens, untilToken := k.Bucket().Tokens(now)
		if untilToken > 0 {
			s.Next = min(s.Next, untilToken)
		}
		lane := queuerules.Lane{Settings: SettingsOf(k), Live: live[key], Tokens: tokens}
		// Even a kind at its limit can have a job to quarantine, after a lease has expired or the attempt limit was
		// lowered.
		due.mayQuarantine = attempts[key] >= lane.Settings.AttemptLimit || slices.Contains(due.Sections, schema.LeasedSection)
		mayQuarantine := (due.mayQuarantine || k.Leases == jobqueue.CountAgain) && lane.Settings.Paused.At.IsZero()
		// A kind at its limit is also listed if the worker brings new options for the kind, which can raise that limit.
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

// entryOf returns the entry in the list of due kinds for a kind whose first due job is job.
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

// keepFirst adds k to entries, which has the next job to lease for each job kind. If the kind already has an entry,
// keepFirst keeps the job that a claim would lease first.
func keepFirst(entries map[schema.QueueTriggerKey]ListedKind, k ListedKind) {
	if old, ok := entries[k.Key]; ok {
		k.IsTimed = k.IsTimed || old.IsTimed
		if old.Head.Compare(k.Head) < 0 {
			k.Head = old.Head
		}
	}
	entries[k.Key] = k
}

// SettingsOf returns the limits that a claim applies to a job kind, with defaults for those that are not set. A
// workflow gets no attempt limit, so a claim never quarantines it. If a workflow keeps crashing, its worker puts it on
// hold instead.
func SettingsOf(k schema.QueueTriggerRow) occurrence.Settings {
	settings := queuerules.WithDefaults(k.Settings)
	if jobstep.IsFlow(k.Trigger) {
		settings.AttemptLimit = math.MaxInt
	}
	return settings
}

// applyTurns reorders the list of job kinds with due jobs, so that queues whose jobs were leased recently come last. It
// takes the round-robin positions from the given rows, in which earlier claims have stored them. It ignores the kinds
// that the worker does not ask for.
func (s *Search) applyTurns(kinds []schema.QueueTriggerRow) {
	for _, k := range kinds {
		if k.Turn > 0 && WantsKind(s.request, k.Trigger) {
			s.list.MoveBack(LineOf(s.seen, k.Key()), k.Turn)
		}
	}
}

// setHeads stores the kind's first due job in each state: requeued, ready, delayed and leased. It adds those states to
// k.Sections, so that a claim reads the kind's jobs in them.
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
		// Another claim may turn this due delayed job into a ready job at any time. So also look for it in the index
		// range of the ready jobs.
		if head.Phase == schema.Delayed {
			head.SetReady(k.Scope.EventStore, false)
			k.AddSections(head.Section())
		}
	}
}

// Heads returns the kind's first requeued, ready, delayed and leased job, as the search has read them. It leaves out
// those that were not due.
func (k *DueKind) Heads() []schema.OccurrenceRow {
	heads := append([]schema.OccurrenceRow{k.firstRequeued, k.firstReady}, k.firstTimed...)
	return slices.DeleteFunc(heads, func(job schema.OccurrenceRow) bool { return job.Number == 0 })
}

// AddSections adds ranges of the index of due jobs to those in which a claim looks for this kind's jobs. It allocates a
// new slice, so copies of the DueKind don't change.
func (k *DueKind) AddSections(more ...schema.Section) {
	k.Sections = slices.Concat(k.Sections, more)
	slices.Sort(k.Sections)
	k.Sections = slices.Compact(k.Sections)
}

// dropSection removes one of the index ranges in which a claim looks for this kind's jobs. Copies of the DueKind don't
// change.
func (k *DueKind) dropSection(section schema.Section) {
	k.Sections = slices.DeleteFunc(slices.Clone(k.Sections), func(s schema.Section) bool { return s == section })
}

// A duePosition is a position in the index of due jobs, among one kind's ready, delayed or leased jobs.
type duePosition struct {
	At     int64
	number uint64
}

// LowerBounds have, for each section of a kind's index of due jobs (requeued, ready, delayed or leased), the position
// behind which reads start, to skip deleted entries. A section without a bound is read from its beginning.
type LowerBounds map[schema.Section]duePosition

// LookUp returns the index key at which to start reading one section of a job kind's jobs: requeued, ready, delayed or
// leased. That is the position that b has for the section, which lies after deleted index entries. If b has none, it is
// the start of the section.
func (b LowerBounds) LookUp(k schema.QueueTriggerRow, section schema.Section) schema.OccurrenceRow {
	row := k.In(section.Phase())
	row.At = section.Start()
	if bound, ok := b[section]; ok {
		row.At = bound.At
		row.Number = bound.number
	}
	return row
}

// firstSection returns the index range in which to start looking for a job kind's next job. That is normally the range
// of the requeued jobs, which sort before the other ready jobs. If b shows that no job was requeued, it is the range of
// the ready jobs.
func (b LowerBounds) firstSection() schema.Section {
	_, hadRequeued := b[schema.RequeuedSection]
	if _, isBounded := b[schema.ReadySection]; isBounded && !hadRequeued {
		return schema.ReadySection
	}
	return schema.RequeuedSection
}

// probeTimes records how long the queries for the first due jobs of some job kinds took. Deleted index entries slow
// these queries down. If they have become slow, later searches may start at a position after those entries.
type probeTimes struct {
	// claimed counts the jobs that were leased from the job kinds whose queries are timed here. It indicates how many
	// deleted index entries those queries may have to step over.
	claimed int
	// fastest is the shortest duration of any read of the kinds' first jobs, or zero before the first read.
	fastest time.Duration
	// recent has the durations of the latest reads of the kinds' first jobs, newest first. Unused elements are zero.
	recent [recentProbes]time.Duration
}

// addProbeTime records how long it took to read the kinds' first jobs from the beginning of the index, and returns the
// updated durations. It also drops the cached start positions that skip deleted entries.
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

// areSlowerThan reports whether every recent query for due jobs took longer than slowProbe * other. It is always false
// until shortcutAfterJobs jobs have been leased. Before that, there are too few deleted index entries to be the cause
// of slow queries.
func (t *probeTimes) areSlowerThan(other time.Duration) bool {
	return t.claimed >= shortcutAfterJobs && slices.Min(t.recent[:]) > slowProbe*other
}
