package inspector

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/inspector/deadlocks"
	"github.com/countersign/countersign/store/engine/internal/inspector/waits"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// needsWait reports whether [inspect.Reader.ReadWaits] has an entry for a job.
func needsWait(o occurrence.Occurrence) bool {
	hasHadFailure := o.LastError != "" || !o.FailingSince.IsZero()
	return o.State == occurrence.Waiting || (o.State == occurrence.InProgress && hasHadFailure)
}

// ReadWaits implements [inspect.Reader].
func (in *inspector) ReadWaits(ctx context.Context, jobs []occurrence.Occurrence) (map[string]inspect.JobWait, error) {
	var scopes []countersign.Scope
	for _, o := range jobs {
		if needsWait(o) {
			scopes = append(scopes, o.Scope)
		}
	}
	if len(scopes) == 0 {
		return map[string]inspect.JobWait{}, nil
	}
	if _, err := in.keysOf(ctx, scopes); err != nil {
		return nil, err
	}
	asked := map[jobqueue.JobKey]*occurrence.Occurrence{}
	read := table.Find(waits.JobAt)
	for i, o := range jobs {
		if queue, exists := in.keys[o.Scope]; exists && needsWait(o) {
			asked[jobqueue.JobKey{Queue: queue, Number: o.Number}] = &jobs[i]
			read.Add(schema.OccurrenceRowAt(queue, o.Number))
		}
	}
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	now, err := in.Now(ctx)
	if err != nil {
		return nil, err
	}
	byID := make(map[string]inspect.JobWait, len(asked))
	var waiting []schema.OccurrenceRow
	for row := range read.Each {
		switch job := asked[jobqueue.KeyOf(row)]; {
		case row.Epoch != job.Epoch:
		case row.Phase <= schema.Delayed && job.State == occurrence.Waiting:
			waiting = append(waiting, row)
		case row.Phase == schema.Leased:
			byID[job.ID] = waits.ExplainRunning(&row, now)
		}
	}
	if len(waiting) == 0 {
		return byID, nil
	}
	explained, err := waits.Explain(ctx, in.db, in.scopes, waiting, now)
	if err != nil {
		return nil, err
	}
	for i, row := range waiting {
		byID[asked[jobqueue.KeyOf(row)].ID] = explained[i]
	}
	return byID, in.addDeadlocks(ctx, jobs, byID, now)
}

// addDeadlocks completes the waits of those jobs that are deadlocked.
func (in *inspector) addDeadlocks(ctx context.Context, jobs []occurrence.Occurrence, byID map[string]inspect.JobWait, now time.Time) error {
	var suspects []schema.OccurrenceRow
	for _, o := range jobs {
		_, _, isChild := jobstep.ParseChildID(o.IdempotencyID)
		reason := byID[o.ID].Reason
		if (reason == jobwait.Children && (isChild || o.OrderKey != "")) || (reason == jobwait.Ordered && isChild) {
			suspects = append(suspects, schema.OccurrenceRowAt(in.keys[o.Scope], o.Number))
		}
	}
	found, err := deadlocks.Find(ctx, in.db, in.scopes, suspects, now)
	for _, flow := range found {
		id := occurrence.ID(in.scopes[flow.Row.Queue], flow.Row.Trigger, flow.Row.IdempotencyID)
		if wait, isAsked := byID[id]; isAsked {
			wait.Deadlock = flow.Deadlock
			byID[id] = wait
		}
	}
	return err
}

// An orderKeyOfKind names the jobs of one kind that run one after another.
type orderKeyOfKind struct {
	kind schema.QueueTriggerKey
	key  string
}

// FindJobsAhead implements [inspect.Reader].
func (in *inspector) FindJobsAhead(ctx context.Context, jobs []occurrence.Occurrence) (map[string]occurrence.Occurrence, error) {
	if len(jobs) == 0 {
		return nil, nil
	}
	var scopes []countersign.Scope
	for _, o := range jobs {
		scopes = append(scopes, o.Scope)
	}
	if _, err := in.keysOf(ctx, scopes); err != nil {
		return nil, err
	}
	keysOfJob := func(o occurrence.Occurrence) []orderKeyOfKind { // a kind shares its keys with its compensation
		queue, exists := in.keys[o.Scope]
		if !exists || o.OrderKey == "" {
			return nil
		}
		own := schema.QueueTriggerKey{Queue: queue, Trigger: o.Trigger}
		partner, _ := waits.PartnerOf(own)
		return []orderKeyOfKind{{own, o.OrderKey}, {partner, o.OrderKey}}
	}
	read := table.Find(jobqueue.FirstOfOrder)
	read.Limit = 1
	firsts := map[orderKeyOfKind][]schema.OccurrenceRow{} // of each phase
	for _, o := range jobs {
		for _, k := range keysOfJob(o) {
			if _, isAsked := firsts[k]; !isAsked {
				firsts[k] = nil
				jobqueue.AddOrderKeys(read, schema.QueueTriggerRow{Queue: k.kind.Queue, Trigger: k.kind.Trigger}, []string{k.key})
			}
		}
	}
	if len(firsts) == 0 {
		return nil, nil
	}
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.Each {
		k := orderKeyOfKind{row.QueueTrigger(), row.OrderKey}
		firsts[k] = append(firsts[k], row)
	}
	behind := map[jobqueue.JobKey][]string{}
	var places []schema.OccurrenceRow
	for _, o := range jobs {
		var candidates []schema.OccurrenceRow
		for _, k := range keysOfJob(o) {
			candidates = append(candidates, firsts[k]...)
		}
		if len(candidates) == 0 {
			continue
		}
		first := jobqueue.KeyOf(slices.MinFunc(candidates, func(a, b schema.OccurrenceRow) int {
			return cmp.Or(cmp.Compare(rankInOrder(a), rankInOrder(b)), cmp.Compare(a.Number, b.Number))
		}))
		if first.Number == o.Number {
			continue
		}
		if behind[first] == nil {
			places = append(places, schema.OccurrenceRowAt(first.Queue, first.Number))
		}
		behind[first] = append(behind[first], o.ID)
	}
	found, err := in.readJobs(ctx, jobHeads, places)
	byID := map[string]occurrence.Occurrence{}
	for _, ahead := range found {
		for _, id := range behind[jobqueue.JobKey{Queue: in.keys[ahead.Scope], Number: ahead.Number}] {
			byID[id] = ahead
		}
	}
	return byID, err
}

// rankInOrder is lowest for a job that runs, and then for a compensation. Both go before the jobs that were recorded earlier.
func rankInOrder(row schema.OccurrenceRow) int {
	_, isCompensation := waits.PartnerOf(row.QueueTrigger())
	switch {
	case row.Phase == schema.Leased:
		return 0
	case isCompensation:
		return 1
	}
	return 2
}

// The reason of a wait has no index. So a list by it goes through the waiting jobs, and passes over those with
// other reasons. It leaves out the triggers and the parts of the due index in which the reason can't occur.

// searchedAtOnce is how many more jobs a page looks at in a phase, if the first ones have not filled it. Then it ends.
const searchedAtOnce = 2_000

// A waitRange is the part of a phase in which jobs can have some reason. It excludes both positions.
type waitRange struct {
	phase         schema.Phase
	after, before table.Position
}

// rangesOf returns the ranges for a reason. Only their positions depend on the time, so a cursor can name one by its index.
func rangesOf(wait jobwait.Wait, now time.Time) []waitRange {
	present := table.Position{now.UnixMicro(), math.MaxInt64, math.MaxInt64}
	ready := waitRange{schema.Ready, table.LowestPosition, highestPosition}
	switch wait {
	case jobwait.Scheduled, jobwait.Sleeping, jobwait.Signal:
		return []waitRange{{schema.Delayed, present, highestPosition}}
	case jobwait.Due, jobwait.RateLimited, jobwait.Ordered:
		return []waitRange{ready, {schema.Delayed, table.LowestPosition, present}}
	default: // such jobs are mostly delayed, and a backlog of ready ones must not come before them
		return []waitRange{{schema.Delayed, table.LowestPosition, highestPosition}, ready}
	}
}

// A waitSearch fills one page.
type waitSearch struct {
	*inspector
	req      inspect.ListJobs
	now      time.Time
	triggers []schema.QueueTriggerRow
	found    []schema.OccurrenceRow
}

// listByWait is ListJobs for the waiting jobs with one reason.
func (in *inspector) listByWait(ctx context.Context, req inspect.ListJobs) (page occurrence.Page, err error) {
	s := waitSearch{inspector: in, req: req}
	s.now, err = in.Now(ctx)
	if err != nil {
		return page, err
	}
	ranges := rangesOf(req.Wait, s.now)
	var cursor jobCursor
	if req.After != "" {
		cursor, err = parseJobCursor(req.After, len(ranges))
		if err != nil {
			return page, err
		}
		if r := &ranges[cursor.section]; cursor.last.Compare(r.after) > 0 {
			r.after = cursor.last
		}
	}
	triggers, err := in.triggersOf(ctx, req)
	if err != nil {
		return page, err
	}
	s.triggers, err = waits.FilterTriggers(ctx, in.db, in.scopes, triggers, req.Wait, s.now)
	if err != nil {
		return page, err
	}
	for n := cursor.section; n < len(ranges) && page.Next == ""; n++ {
		last, hasMore, err := s.search(ctx, ranges[n])
		if err != nil {
			return page, err
		}
		if hasMore {
			page.Next = jobCursor{n, last, last}.String()
		}
	}
	jobs, err := in.readJobs(ctx, jobHeads, s.found)
	page.Occurrences = slices.DeleteFunc(jobs, func(o occurrence.Occurrence) bool { return o.State != occurrence.Waiting }) // it has moved on
	return page, err
}

// search adds jobs of a range to the page. If the range can have more, last is where the next page goes on.
func (s *waitSearch) search(ctx context.Context, r waitRange) (last table.Position, hasMore bool, err error) {
	jobs := section{s.inspector, s.triggers, []schema.Phase{r.phase}}
	last = r.after
	limits := []int{s.req.Limit - len(s.found), searchedAtOnce}
	if len(s.found) > 0 { // most jobs with the reason were in the first range, so a short read would rarely fill the page
		limits = limits[1:]
	}
	for _, limit := range limits {
		rows, err := jobs.firstRows(ctx, waits.JobsAfter, last, r.before, limit)
		if err != nil {
			return last, false, err
		}
		reasons, err := s.reasonsOf(ctx, rows)
		if err != nil {
			return last, false, err
		}
		for i, row := range rows {
			last = positionOf(row)
			if reasons[i] == s.req.Wait {
				s.found = append(s.found, row)
			}
			if len(s.found) == s.req.Limit {
				return last, true, nil
			}
		}
		if len(rows) < limit {
			return last, false, nil
		}
	}
	return last, true, nil
}

// reasonsOf returns the reasons of jobs. It tells those that other rows decide from "due" only if the list is about one of the three.
func (s *waitSearch) reasonsOf(ctx context.Context, rows []schema.OccurrenceRow) ([]jobwait.Wait, error) {
	reasons := make([]jobwait.Wait, len(rows))
	if s.req.Wait != jobwait.Due && s.req.Wait != jobwait.RateLimited && s.req.Wait != jobwait.Ordered {
		for i := range rows {
			reasons[i] = waits.ReadOwnFacts(&rows[i], s.now).Wait()
		}
		return reasons, nil
	}
	explained, err := waits.Explain(ctx, s.db, s.scopes, rows, s.now)
	for i, w := range explained {
		reasons[i] = w.Reason
	}
	return reasons, err
}

// The time of a first failure has no index, and the back-off decides where in the due index a new failure is. So the search reads so
// many jobs from the beginning of each phase, and if there are more, so many from its end.
const (
	firstSearchedForLatest = 2 * occurrence.MaxCount
	lastSearchedForLatest  = 2_000
)

// ListLatestFailures implements [inspect.Reader].
func (in *inspector) ListLatestFailures(ctx context.Context, req inspect.ListJobs) (jobs []occurrence.Occurrence, hasMore bool, err error) {
	now, err := in.Now(ctx)
	if err != nil {
		return nil, false, err
	}
	triggers, err := in.triggersOf(ctx, req)
	if err != nil {
		return nil, false, err
	}
	type failure struct {
		row   *schema.OccurrenceRow
		since time.Time
	}
	var failures []failure
	for _, phase := range []schema.Phase{schema.Ready, schema.Delayed} {
		rows, isCut, err := section{in, triggers, []schema.Phase{phase}}.bothEnds(ctx)
		if err != nil {
			return nil, false, err
		}
		hasMore = hasMore || isCut
		for i := range rows {
			facts := waits.ReadOwnFacts(&rows[i], now)
			since := facts.FailingSince(&rows[i], now)
			isInTime := !since.Before(req.Since) && (req.Until.IsZero() || since.Before(req.Until))
			if facts.Wait() == jobwait.Retrying && isInTime {
				failures = append(failures, failure{&rows[i], since})
			}
		}
	}
	slices.SortFunc(failures, func(a, b failure) int {
		return cmp.Or(b.since.Compare(a.since), cmp.Compare(b.row.Number, a.row.Number), cmp.Compare(b.row.Queue, a.row.Queue))
	})
	latest := make([]schema.OccurrenceRow, min(len(failures), req.Limit))
	for i := range latest {
		latest[i] = *failures[i].row
	}
	jobs, err = in.readJobs(ctx, jobHeads, latest)
	return jobs, hasMore || len(failures) > req.Limit, err
}

// bothEnds returns the first and the last jobs of a section, with the waits.Columns. isCut is true if there can be others between them.
func (s section) bothEnds(ctx context.Context) (rows []schema.OccurrenceRow, isCut bool, err error) {
	rows, err = s.firstRows(ctx, waits.JobsAfter, table.LowestPosition, highestPosition, firstSearchedForLatest)
	if err != nil || len(rows) < firstSearchedForLatest {
		return rows, false, err
	}
	last, err := s.lastRows(ctx, waits.LastJobs, positionOf(rows[len(rows)-1]), lastSearchedForLatest)
	return append(rows, last...), len(last) == lastSearchedForLatest, err
}
