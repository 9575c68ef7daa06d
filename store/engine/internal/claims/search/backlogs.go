package search

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/inspector/counts"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Backlogs implements [jobhost.Backlogs] for the scope and the triggers of a claim.
type Backlogs struct {
	Source
	Request occurrence.ClaimOccurrences
}

// Find implements [jobhost.Backlogs]. Like a claim, it reads no idle trigger of a large scope.
func (b Backlogs) Find(ctx context.Context) ([]jobhost.Backlog, error) {
	view, err := b.State.view.ReadSmall(ctx, b.Handle.DB, func(jobqueue.View) []*driver.Read { return nil })
	if err != nil {
		return nil, err
	}
	if view.IsLarge() {
		view, err = b.readDueTriggers(ctx, view)
		if err != nil {
			return nil, err
		}
	}
	var triggers []schema.QueueTriggerRow
	for _, row := range view.Triggers {
		if WantsTrigger(b.Request, row.Trigger) {
			triggers = append(triggers, row)
		}
	}
	now, err := b.Handle.DB.Now(ctx)
	if err != nil {
		return nil, err
	}
	triggers, err = withDueJobs(ctx, b.Handle.DB, triggers, now)
	if err != nil {
		return nil, err
	}
	dueJobs, err := counts.DueJobs(ctx, b.Handle.DB, triggers, now)
	if err != nil {
		return nil, err
	}
	compensated, err := readCompensated(ctx, b.Handle.DB, triggers)
	if err != nil {
		return nil, err
	}
	named, gaps, err := b.readNamedWaits(ctx, view, triggers, now)
	if err != nil {
		return nil, err
	}
	var all []jobhost.Backlog
	for _, t := range triggers {
		due := dueJobs[t.Key()]
		if due == 0 {
			continue
		}
		backlog := jobhost.Backlog{Scope: view.Scopes[t.Queue], Trigger: t.Trigger, Jobs: min(due, occurrence.MaxCount)}
		limiting := t
		if row := compensated[jobqueue.CompensatedKey(t.Key())]; row.RateLimit.Count > 0 {
			limiting = row
		}
		backlog.Gaps = withRate(gaps[t.Key()], limiting.RateLimit, "")
		namedWait, hasNamedTime := named[t.Key()]
		if (limiting.RateLimit.Count > 0 || hasNamedTime) && limiting.Paused.At.IsZero() && t.Paused.At.IsZero() {
			_, backlog.Wait = limiting.Bucket().Tokens(now)
			backlog.Wait = max(backlog.Wait, namedWait)
			backlog.NextAt = now.Add(backlog.Wait).UTC()
		}
		all = append(all, backlog)
	}
	return all, nil
}

// withRate returns the gaps with another rate limit. sharedLimit is its name, or "" for the rate of a kind or a key.
func withRate(gaps jobhost.Gaps, rate occurrence.RateLimit, sharedLimit string) jobhost.Gaps {
	if rate.Count == 0 {
		return gaps
	}
	gap := rate.Period / time.Duration(rate.Count)
	gaps.Longest = max(gaps.Longest, gap)
	if rate.Burst <= 1 && gap > gaps.WithoutBurst {
		gaps.WithoutBurst = gap
		gaps.SharedLimit = sharedLimit
	}
	return gaps
}

// readNamedWaits returns how long it takes until the rates and pauses of named limits let the next job of each trigger begin. It leaves
// out the triggers that have neither. It also returns the gaps of those rates.
func (b Backlogs) readNamedWaits(ctx context.Context, view jobqueue.View, triggers []schema.QueueTriggerRow, now time.Time) (map[schema.QueueTriggerKey]time.Duration, map[schema.QueueTriggerKey]jobhost.Gaps, error) {
	seen := b.Limits.Of(b.Request.Scope.EventStore)
	triggers = slices.DeleteFunc(slices.Clone(triggers), func(t schema.QueueTriggerRow) bool { return !seen.Has(t.Trigger) })
	if len(triggers) == 0 {
		return nil, nil, nil
	}
	s := New(b.Source, b.Request, nil)
	var names []string
	for _, t := range triggers {
		names = append(names, t.Trigger)
	}
	if _, err := s.readRooms(ctx, names, now); err != nil {
		return nil, nil, err
	}
	scans, err := s.scanForOneKey(ctx, view, triggers, now)
	if err != nil {
		return nil, nil, err
	}
	waits := map[schema.QueueTriggerKey]time.Duration{}
	gaps := map[schema.QueueTriggerKey]jobhost.Gaps{}
	for _, k := range scans {
		var waitsOfKeys []time.Duration
		for _, u := range k.full {
			gaps[k.Trigger.Key()] = withRate(gaps[k.Trigger.Key()], u.Options.RateLimit, "")
			if wait := u.Wait(now); wait > 0 {
				waitsOfKeys = append(waitsOfKeys, wait)
			}
		}
		hasRoom := len(k.Open) > 0 || len(k.openPlain) > 0
		switch {
		case len(waitsOfKeys) > 0 && !hasRoom:
			waits[k.Trigger.Key()] = slices.Min(waitsOfKeys)
		case hasRoom: // perhaps only since the last claim
			waits[k.Trigger.Key()] = 0
		}
	}
	for _, t := range triggers {
		for _, key := range keysWithoutKey(s.book, t.Trigger) {
			u := s.book.Use(key)
			gaps[t.Key()] = withRate(gaps[t.Key()], u.Options.RateLimit, key.Limit)
			if u.Wait(now) > 0 || u.Options.RateLimit.Count > 0 {
				waits[t.Key()] = max(waits[t.Key()], u.Wait(now))
			}
		}
	}
	return waits, gaps, nil
}

// scanForOneKey scans the triggers that have a limit per key, each until a key has room.
func (s *Search) scanForOneKey(ctx context.Context, view jobqueue.View, triggers []schema.QueueTriggerRow, now time.Time) (scans []*KeyScan, _ error) {
	view.Triggers = slices.DeleteFunc(slices.Clone(triggers), func(t schema.QueueTriggerRow) bool { return len(limitsPerKey(s.book, t.Trigger)) == 0 })
	due, err := FindDue(ctx, s.Handle.DB, view, now)
	if err != nil {
		return nil, err
	}
	for _, t := range due {
		k := newKeyScan(&t, s.State.rotationOf(t.Key()), 1)
		k.mayPass = math.MaxInt
		scans = append(scans, k)
	}
	return scans, ScanKeys(ctx, s.Handle.DB, s.book, scans, now)
}

// HasJobs implements [jobhost.JobFinder].
func (b Backlogs) HasJobs(ctx context.Context, triggers []string) (bool, error) {
	req := b.Request
	req.Triggers = triggers
	req.Max = 1
	search := New(b.Source, req, &KeyRounds{})
	defer search.RestoreStalled()
	batches, err := search.NextBatches(ctx)
	return len(batches) > 0, err
}

// readCompensated returns the triggers whose rate limits also hold for some of these, because they are their compensations.
func readCompensated(ctx context.Context, db driver.Reader, triggers []schema.QueueTriggerRow) (map[schema.QueueTriggerKey]schema.QueueTriggerRow, error) {
	read := table.Find(jobqueue.QueueTriggerByID)
	for _, t := range triggers {
		if key := jobqueue.CompensatedKey(t.Key()); key != t.Key() {
			read.Add(schema.QueueTriggerRow{Queue: key.Queue, Trigger: key.Trigger})
		}
	}
	if read.LookUps.Len() == 0 {
		return nil, nil
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	rows := map[schema.QueueTriggerKey]schema.QueueTriggerRow{}
	for row := range read.Each {
		rows[row.Key()] = row
	}
	return rows, nil
}

// readDueTriggers returns the triggers of a large scope that the wake index has due jobs of.
func (b Backlogs) readDueTriggers(ctx context.Context, large jobqueue.View) (jobqueue.View, error) {
	now, err := b.Handle.DB.Now(ctx)
	if err != nil {
		return jobqueue.View{}, err
	}
	var keys []schema.QueueTriggerKey
	filter := newTriggerFilter(b.Request, large.OnlyQueue(b.Request.Scope))
	scan := newWakeScan(b.Handle.DB, filter, &b.State.largeScopeOf(b.Request.Triggers, nil).stops, firstReady, now)
	for scan.hasMoreTimers || scan.hasMoreReady() {
		var jobs []schema.OccurrenceRow
		if scan.hasMoreTimers {
			jobs, err = scan.nextTimed(ctx)
		} else {
			jobs, err = scan.nextReady(ctx, stopsAtOnce)
		}
		if err != nil {
			return jobqueue.View{}, err
		}
		for _, job := range jobs {
			keys = append(keys, job.QueueTrigger())
		}
	}
	slices.SortFunc(keys, schema.QueueTriggerKey.Compare)
	return jobqueue.ReadView(ctx, b.Handle.DB, b.Request.Scope, slices.Compact(keys))
}

// withDueJobs leaves out the triggers whose waiting jobs are all for later, so that those are not counted.
func withDueJobs(ctx context.Context, db driver.Reader, triggers []schema.QueueTriggerRow, now time.Time) ([]schema.QueueTriggerRow, error) {
	heads := table.Find(firstInPhase)
	heads.Limit = 1
	var none LowerBounds
	for _, t := range triggers {
		heads.Add(none.LookUp(t, none.firstSection()))
		heads.Add(none.LookUp(t, schema.DelayedSection))
	}
	if err := db.Read(ctx, &heads.Read); err != nil {
		return nil, err
	}
	isDue := map[schema.QueueTriggerKey]bool{}
	for row := range heads.Each {
		if row.Phase == schema.Ready || row.IsDue(now) {
			isDue[row.QueueTrigger()] = true
		}
	}
	return slices.DeleteFunc(triggers, func(t schema.QueueTriggerRow) bool { return !isDue[t.Key()] }), nil
}
