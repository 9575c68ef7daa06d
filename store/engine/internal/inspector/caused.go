package inspector

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// An index of causes would be written for nearly every job, and read for very few. So the jobs are looked at that were recorded while
// their cause was handled. Their numbers follow the time: see [schema.NumberAt]. For the exceptions see [jobqueue.FindReplacements]
// and [jobqueue.NumbersAhead].

const causeColumns = "queue_key number trigger_id idempotency_id cause"

var (
	causesAfter = table.NewQuery(schema.OccurrenceTable, "queue_key", "number", table.Show(causeColumns))
	causeAt     = table.With(schema.OccurrenceAt, table.Show(causeColumns))
)

const (
	jobsOfWindow = 400         // that are looked at
	mostWindows  = 4           // for one cause
	numbersAhead = time.Second // how far the number of a job can be ahead of the time
)

// A causeSearch is one call of FindCaused.
type causeSearch struct {
	*inspector
	isSettled bool
	known     *gaps // those of the look if it is settled, and else its own
	work      int
}

func (in *inspector) newCauseSearch(isSettled bool) *causeSearch {
	s := &causeSearch{inspector: in, isSettled: isSettled, known: &gaps{}}
	if isSettled {
		s.known = &in.gaps
	}
	if s.known.ofQueue == nil {
		s.known.ofQueue = map[int64]gap{}
	}
	return s
}

// FindCaused implements [inspect.Reader]. If the time has too many jobs, it looks at the first ones and at the last ones.
func (in *inspector) FindCaused(ctx context.Context, req inspect.FindCaused) (found inspect.Caused, err error) {
	queues, err := in.keysOf(ctx, req.Scopes)
	if err != nil {
		return found, err
	}
	s := in.newCauseSearch(req.IsSettled)
	after := max(schema.NumberAt(req.From), 1) - 1
	until := schema.NumberAt(req.Until.Add(time.Microsecond))
	end := schema.NumberAt(req.Until.Add(numbersAhead))
	var rows []schema.OccurrenceRow
	for window := 1; ; window++ {
		some, err := s.recordedBetween(ctx, queues, after, end)
		if err != nil {
			return found, err
		}
		rows = append(rows, some...)
		if len(some) < jobsOfWindow || some[len(some)-1].Number >= until {
			break
		}
		if window == mostWindows {
			found.IsPartial = true
			break
		}
		last := some[len(some)-1].Number
		nearEnd := until - min(until, (last-some[0].Number)/2) // as dense as these, half a window lies behind it
		nearEnd = min(nearEnd, schema.NumberAt(req.Until)-1)
		found.IsPartial = found.IsPartial || nearEnd >= last
		after = max(last-1, nearEnd) // other queues can have the last number, too
	}
	ahead, isPartial, err := s.recordedAhead(ctx, queues, req)
	if err != nil {
		return found, err
	}
	rows = append(rows, ahead...)
	found.IsPartial = found.IsPartial || isPartial
	triggers, err := in.triggersIn(ctx, req.Scopes)
	if err != nil {
		return found, err
	}
	cancelling, err := s.cancellingSince(ctx, triggers, req.From)
	if err != nil {
		return found, err
	}
	found.Work = s.work + 2*len(cancelling) // with and without pruned jobs
	replacements, hasMore, err := jobqueue.FindReplacements(ctx, in.db, cancelling, req.From, req.Until, jobsOfWindow)
	if err != nil {
		return found, err
	}
	rows = append(rows, replacements...)
	found.IsPartial = found.IsPartial || hasMore
	if found.IsPartial && req.ID != "" {
		some, err := in.withSameID(ctx, triggers, req.ID)
		if err != nil {
			return found, err
		}
		found.Work += len(triggers)
		rows = append(rows, some...)
	}
	rows = slices.DeleteFunc(rows, func(r schema.OccurrenceRow) bool { return r.Cause != req.Cause })
	slices.SortFunc(rows, compareNumbers)
	rows = slices.CompactFunc(rows, func(a, b schema.OccurrenceRow) bool { return compareNumbers(a, b) == 0 })
	for _, row := range rows[:min(len(rows), req.Limit)] {
		scope := in.scopes[row.Queue]
		found.Jobs = append(found.Jobs, occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, row.Trigger, row.IdempotencyID)})
	}
	return found, nil
}

// recordedAhead returns the jobs of the request's time whose numbers are from a clock that was ahead. The searches of a look ask for the
// same queues, so they share the read that finds such numbers.
func (s *causeSearch) recordedAhead(ctx context.Context, queues []int64, req inspect.FindCaused) (rows []schema.OccurrenceRow, isPartial bool, err error) {
	known := &s.gaps
	if !slices.Equal(known.aheadAmong, queues) {
		if known.ahead, err = jobqueue.FindNumbersAhead(ctx, s.db, queues); err != nil {
			return nil, false, err
		}
		known.aheadAmong = queues
	}
	rows, isPartial, err = known.ahead.RecordedBetween(ctx, s.db, req.From, req.Until, jobsOfWindow)
	s.work += len(rows)
	return rows, isPartial, err
}

func compareNumbers(a, b schema.OccurrenceRow) int {
	return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.Queue, b.Queue))
}

// withSameID returns the jobs that have the id of their possible cause, as those that follow an order often have.
func (in *inspector) withSameID(ctx context.Context, triggers []schema.QueueTriggerRow, id string) ([]schema.OccurrenceRow, error) {
	places, err := in.placesWithID(ctx, triggers, id)
	if err != nil {
		return nil, err
	}
	read := table.Find(causeAt, places...)
	err = in.db.Read(ctx, &read.Read)
	return read.Rows(), err
}

// recordedBetween returns the first jobs of some queues whose numbers lie between two others.
func (s *causeSearch) recordedBetween(ctx context.Context, queues []int64, after, before uint64) ([]schema.OccurrenceRow, error) {
	var lookUps []schema.OccurrenceRow
	first := map[int64]uint64{} // the least number that each queue has returned
	for _, key := range queues {
		if !s.known.ofQueue[key].covers(gap{after, before}) {
			lookUps = append(lookUps, schema.OccurrenceRowAt(key, after))
			first[key] = math.MaxUint64
		}
	}
	s.work += len(lookUps)
	merge := table.Merge[schema.OccurrenceRow, int64]{
		Query:   causesAfter,
		RangeOf: func(r schema.OccurrenceRow) int64 { return r.Queue },
		Compare: compareNumbers,
		Within: func(r schema.OccurrenceRow) bool { // it sees each row that is read
			s.work++
			first[r.Queue] = min(first[r.Queue], r.Number)
			return r.Number < before
		},
	}
	rows, err := merge.First(ctx, s.db, lookUps, jobsOfWindow)
	if err != nil {
		return nil, err
	}
	for key, number := range first {
		s.known.ofQueue[key] = gap{after, number}
	}
	return rows, nil
}

// Each search for what a record has caused must ask all queues and triggers, of which most had nothing to do at that time. So the
// searches of one look share what they have learnt about times without jobs. That can be out of date: see [inspect.FindCaused].

// fewTriggers is how many triggers are cheaper to ask each time than with one more statement.
const fewTriggers = 100

// gaps are times in which nothing was recorded or cancelled.
type gaps struct {
	ofQueue       map[int64]gap
	lastCancelled map[schema.QueueTriggerKey]int64 // the place of a trigger's last cancelled job; nil until they are read

	ahead      jobqueue.NumbersAhead
	aheadAmong []int64 // the queues that were read for it
}

// A gap is two numbers between which a queue has no job.
type gap struct{ after, before uint64 }

func (g gap) covers(other gap) bool { return g.after <= other.after && other.before <= g.before }

// cancellingSince returns those of the triggers that can have a job which was cancelled since a time.
func (s *causeSearch) cancellingSince(ctx context.Context, triggers []schema.QueueTriggerRow, since time.Time) ([]schema.QueueTriggerRow, error) {
	if !s.isSettled || len(s.triggers) <= fewTriggers { // of all queues, or none if only one was asked
		return triggers, nil
	}
	if s.known.lastCancelled == nil {
		all := section{s.inspector, s.triggers, []schema.Phase{schema.Cancelled, schema.Cancelled + schema.Pruned}}
		read := table.Find(lastPlaces, all.lookUps(table.LowestPosition)...)
		read.Limit = 1
		if err := s.db.Read(ctx, &read.Read); err != nil {
			return nil, err
		}
		s.work += read.LookUps.Len()
		s.known.lastCancelled = map[schema.QueueTriggerKey]int64{}
		for row := range read.Each {
			s.known.lastCancelled[row.QueueTrigger()] = max(s.known.lastCancelled[row.QueueTrigger()], row.At)
		}
	}
	return slices.DeleteFunc(slices.Clone(triggers), func(t schema.QueueTriggerRow) bool {
		last, hasCancelled := s.known.lastCancelled[schema.QueueTriggerKey{Queue: t.Queue, Trigger: t.Trigger}]
		return !hasCancelled || last < since.UnixMicro()
	}), nil
}
