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

// Backlogs implements [jobhost.Backlogs] for the scope and the kinds of a claim.
type Backlogs struct {
	Source
	Request occurrence.ClaimOccurrences
}

// Find implements [jobhost.Backlogs]. Like a claim, it reads no idle kind of a large scope.
func (b Backlogs) Find(ctx context.Context) ([]jobhost.Backlog, error) {
	view, err := b.State.view.ReadSmall(ctx, b.Handle.DB, func(jobqueue.View) []*driver.Read { return nil })
	if err != nil {
		return nil, err
	}
	if view.IsLarge() {
		view, err = b.readDueKinds(ctx, view)
		if err != nil {
			return nil, err
		}
	}
	var kinds []schema.QueueTriggerRow
	for _, row := range view.Triggers {
		if WantsKind(b.Request, row.Trigger) {
			kinds = append(kinds, row)
		}
	}
	now, err := b.Handle.DB.Now(ctx)
	if err != nil {
		return nil, err
	}
	kinds, err = withDueJobs(ctx, b.Handle.DB, kinds, now)
	if err != nil {
		return nil, err
	}
	dueJobs, err := counts.DueJobs(ctx, b.Handle.DB, kinds, now)
	if err != nil {
		return nil, err
	}
	compensated, err := readCompensated(ctx, b.Handle.DB, kinds)
	if err != nil {
		return nil, err
	}
	named, gaps, err := b.readNamedWaits(ctx, view, kinds, now)
	if err != nil {
		return nil, err
	}
	var all []jobhost.Backlog
	for _, k := range kinds {
		due := dueJobs[k.Key()]
		if due == 0 {
			continue
		}
		backlog := jobhost.Backlog{Scope: view.Scopes[k.Queue], Trigger: k.Trigger, Jobs: min(due, occurrence.MaxCount)}
		limiting := k
		if row := compensated[jobqueue.CompensatedKey(k.Key())]; row.RateLimit.Count > 0 {
			limiting = row
		}
		backlog.Gaps = withRate(gaps[k.Key()], limiting.RateLimit, "")
		namedWait, hasNamedTime := named[k.Key()]
		if (limiting.RateLimit.Count > 0 || hasNamedTime) && limiting.Paused.At.IsZero() && k.Paused.At.IsZero() {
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

// readNamedWaits returns how long it takes until the rates and pauses of named limits let the next job of each kind
// begin. It leaves out the kinds that have neither. It also returns the gaps of those rates.
func (b Backlogs) readNamedWaits(ctx context.Context, view jobqueue.View, kinds []schema.QueueTriggerRow, now time.Time) (map[schema.QueueTriggerKey]time.Duration, map[schema.QueueTriggerKey]jobhost.Gaps, error) {
	seen := b.Limits.Of(b.Request.Scope.EventStore)
	kinds = slices.DeleteFunc(slices.Clone(kinds), func(kind schema.QueueTriggerRow) bool { return !seen.Has(kind.Trigger) })
	if len(kinds) == 0 {
		return nil, nil, nil
	}
	s := New(b.Source, b.Request, nil)
	var names []string
	for _, kind := range kinds {
		names = append(names, kind.Trigger)
	}
	if _, err := s.readRooms(ctx, names, now); err != nil {
		return nil, nil, err
	}
	scans, err := s.scanForOneKey(ctx, view, kinds, now)
	if err != nil {
		return nil, nil, err
	}
	waits := map[schema.QueueTriggerKey]time.Duration{}
	gaps := map[schema.QueueTriggerKey]jobhost.Gaps{}
	for _, k := range scans {
		var waitsOfKeys []time.Duration
		for _, u := range k.full {
			gaps[k.Kind.Key()] = withRate(gaps[k.Kind.Key()], u.Options.RateLimit, "")
			if wait := u.Wait(now); wait > 0 {
				waitsOfKeys = append(waitsOfKeys, wait)
			}
		}
		hasRoom := len(k.Open) > 0 || len(k.openPlain) > 0
		switch {
		case len(waitsOfKeys) > 0 && !hasRoom:
			waits[k.Kind.Key()] = slices.Min(waitsOfKeys)
		case hasRoom: // perhaps only since the last claim
			waits[k.Kind.Key()] = 0
		}
	}
	for _, kind := range kinds {
		for _, key := range keysWithoutKey(s.book, kind.Trigger) {
			u := s.book.Use(key)
			gaps[kind.Key()] = withRate(gaps[kind.Key()], u.Options.RateLimit, key.Limit)
			if u.Wait(now) > 0 || u.Options.RateLimit.Count > 0 {
				waits[kind.Key()] = max(waits[kind.Key()], u.Wait(now))
			}
		}
	}
	return waits, gaps, nil
}

// scanForOneKey scans the kinds that have a limit per key, each until a key has room.
func (s *Search) scanForOneKey(ctx context.Context, view jobqueue.View, kinds []schema.QueueTriggerRow, now time.Time) (scans []*KeyScan, _ error) {
	view.Triggers = slices.DeleteFunc(slices.Clone(kinds), func(kind schema.QueueTriggerRow) bool { return len(limitsPerKey(s.book, kind.Trigger)) == 0 })
	due, err := FindDue(ctx, s.Handle.DB, view, now)
	if err != nil {
		return nil, err
	}
	for _, kind := range due {
		k := newKeyScan(&kind, s.State.rotationOf(kind.Key()), 1)
		k.mayPass = math.MaxInt
		scans = append(scans, k)
	}
	return scans, ScanKeys(ctx, s.Handle.DB, s.book, scans, now)
}

// HasJobs implements [jobhost.JobFinder].
func (b Backlogs) HasJobs(ctx context.Context, kinds []string) (bool, error) {
	req := b.Request
	req.Triggers = kinds
	req.Max = 1
	search := New(b.Source, req, &KeyRounds{})
	defer search.RestoreStalled()
	batches, err := search.NextBatches(ctx)
	return len(batches) > 0, err
}

// readCompensated returns the kinds whose rate limits also hold for some of these, because they are their
// compensations.
func readCompensated(ctx context.Context, db driver.Reader, kinds []schema.QueueTriggerRow) (map[schema.QueueTriggerKey]schema.QueueTriggerRow, error) {
	read := table.Find(jobqueue.QueueTriggerByID)
	for _, k := range kinds {
		if key := jobqueue.CompensatedKey(k.Key()); key != k.Key() {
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

// readDueKinds returns the kinds of a large scope that the wake index has due jobs of.
func (b Backlogs) readDueKinds(ctx context.Context, large jobqueue.View) (jobqueue.View, error) {
	now, err := b.Handle.DB.Now(ctx)
	if err != nil {
		return jobqueue.View{}, err
	}
	var keys []schema.QueueTriggerKey
	filter := newKindFilter(b.Request, large.OnlyQueue(b.Request.Scope))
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

// withDueJobs leaves out the kinds whose waiting jobs are all for later, so that those are not counted.
func withDueJobs(ctx context.Context, db driver.Reader, kinds []schema.QueueTriggerRow, now time.Time) ([]schema.QueueTriggerRow, error) {
	heads := table.Find(firstInPhase)
	heads.Limit = 1
	var none LowerBounds
	for _, k := range kinds {
		heads.Add(none.LookUp(k, none.firstSection()))
		heads.Add(none.LookUp(k, schema.DelayedSection))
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
	return slices.DeleteFunc(kinds, func(k schema.QueueTriggerRow) bool { return !isDue[k.Key()] }), nil
}
