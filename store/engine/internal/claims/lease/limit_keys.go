package lease

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Within a claim's transaction, each key bucket that the scan has found open gets a small window of its own. The keys
// of a kind then take turns in the order of their key buckets, and the claim stores in the kind's row how far they have
// come.

var jobsInBucket = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase at", "", table.Show(jobqueue.CandidateColumns))

// minDepth is the smallest window of a key bucket. It shows whether the key bucket has more than one job.
const minDepth = 2

func openBuckets(scan *search.KeyScan) (buckets []schema.Slot) {
	if scan == nil {
		return nil
	}
	for _, job := range scan.Open {
		buckets = append(buckets, search.SlotOf(job))
	}
	return buckets
}

// hasMoreKeys reports whether the scan has left keys for later claims.
func (k *claimKind) hasMoreKeys() bool { return k.Scan != nil && k.Scan.IsEnough }

// lowestScanned returns the priority of the keys that the scan has left, if it has more. All key buckets above it were
// seen.
func (k *claimKind) lowestScanned() int { return k.Scan.Open[len(k.Scan.Open)-1].Priority }

// depth returns the window of each key bucket.
func (k *claimKind) depth(upTo int) int {
	share := k.window / len(k.buckets)
	switch {
	case k.window > k.firstWindow:
		return max(share, 2*minDepth)
	case k.hasMoreKeys():
		return minDepth
	case k.Scan != nil && k.Scan.MaxRoom > 0:
		upTo = min(upTo, k.Scan.MaxRoom)
	}
	return max(min(share, upTo), minDepth)
}

// canUseScan reports whether the first job of each key is all that a round needs. The scan has read those, and a job is
// taken only if it has not changed since. Its extra jobs only stand for their key buckets.
func (k *claimKind) canUseScan() bool {
	needsWindow := func(job schema.OccurrenceRow) bool {
		return job.OrderKey != "" || isRequeued(job) || job.Priority > k.lowestScanned()
	}
	return !k.hasReadBuckets && k.hasMoreKeys() && !k.Scan.HasExtraKeys() &&
		bytes.Equal(k.KeyTurns, k.Scan.Kind.KeyTurns) && !slices.ContainsFunc(k.Scan.Open, needsWindow)
}

// findBucketWindows returns the reads for the windows of the key buckets, in the kinds that need them and have not read
// them in this round.
func (c *claim) findBucketWindows() (windows windowReads) {
	willWait := c.locking == lockInQueue && c.round == 1 // so others can take the jobs of the scan
	for _, k := range c.kinds {
		if len(k.buckets) == 0 || (k.canUseScan() && !willWait) || k.hasBucketWindows {
			continue
		}
		k.hasBucketWindows = true
		read := windows.of(jobsInBucket, schema.ReadySection, k.depth(c.request.Max))
		lookUp := k.In(schema.Ready)
		for _, bucket := range k.buckets {
			lookUp.At = int64(bucket)
			read.Add(lookUp)
		}
	}
	return windows
}

// addBucketCandidates is [claim.addCandidates] for the key buckets. windows were read with the locks. If these show
// that another claim has served a kind's keys since the scan, its windows are read now.
func (c *claim) addBucketCandidates(ctx context.Context, tx driver.Reader, windows windowReads) error {
	if more := c.findBucketWindows(); more != nil {
		if err := tx.Read(ctx, more.reads()...); err != nil {
			return err
		}
		windows = append(windows, more...)
	}
	for _, read := range windows {
		if err := c.addBucketWindows(ctx, tx, read); err != nil {
			return err
		}
	}
	for _, k := range c.kinds {
		if k.canUseScan() && !k.hasBucketWindows {
			for _, job := range k.Scan.Open {
				k.addCandidate(job)
			}
		}
		k.hasReadBuckets = true
		k.hasBucketWindows = false
	}
	return nil
}

func (c *claim) addBucketWindows(ctx context.Context, tx driver.Reader, read windowRead) error {
	var windows []*bucketWindow
	for row := range read.Each {
		if c.kind(row.QueueTrigger()) == nil {
			continue
		}
		if len(windows) == 0 || windows[len(windows)-1].key != bucketKeyOf(row) {
			windows = append(windows, &bucketWindow{key: bucketKeyOf(row)})
		}
		last := windows[len(windows)-1]
		last.jobs = append(last.jobs, row)
	}
	if err := c.history.orders.sortWindows(ctx, tx, windows, read.Limit); err != nil {
		return err
	}
	for _, w := range windows {
		k := c.kind(w.key.kind)
		for i, job := range w.jobs {
			candidate := k.addCandidate(job)
			if i+1 == read.Limit {
				k.deepBuckets = append(k.deepBuckets, candidate)
			}
		}
	}
	return nil
}

// hasOutdatedKeys reports whether the claims before this one in the queue have emptied the key buckets of its scan,
// although there are more.
func (c *claim) hasOutdatedKeys(k *claimKind) bool {
	wasServed := !bytes.Equal(k.KeyTurns, k.searched.KeyTurns)
	return c.locking == lockInQueue && wasServed && k.hasMoreKeys() && k.lane.HasRoom() && len(k.lane.Candidates) < len(k.buckets)/4
}

// rescanKeys finds the next keys under the locks. Outside of them, the same would happen again.
func (c *claim) rescanKeys(ctx context.Context, tx driver.Reader) error {
	var scans []*search.KeyScan
	for _, k := range c.kinds {
		if c.hasOutdatedKeys(k) {
			k.Scan.Restart(k.DueKind)
			k.hasReadBuckets = false
			scans = append(scans, k.Scan)
		}
	}
	err := search.ScanKeys(ctx, tx, c.book, scans, c.now)
	for _, k := range c.kinds {
		k.buckets = openBuckets(k.Scan)
	}
	return err
}

func (k *claimKind) bucketOf(c queuerules.Candidate) schema.Slot {
	return schema.SlotOf(k.Queue, c.Priority, c.LimitKey)
}

// rankByKey lets the keys of a kind take turns within each priority. Jobs without a key have one turn together, and
// those with an ended lease go first. The candidates exchange their ranks, so the kind keeps its standing among the
// others.
func (k *claimKind) rankByKey() {
	candidates := k.lane.Candidates
	type turn struct {
		queuerules.Candidate
		round    int
		distance int64
	}
	slices.SortFunc(candidates, queuerules.Candidate.Compare)
	turns := make([]turn, len(candidates))
	rounds := map[schema.Slot]int{}
	for i, c := range candidates {
		turns[i].Candidate = c
		if k.entries[c.Number].Phase != schema.Leased {
			bucket := k.bucketOf(c)
			rounds[bucket]++
			turns[i].round = rounds[bucket]
			turns[i].distance = k.keyTurns.Distance(bucket)
		}
	}
	slices.SortStableFunc(turns, func(a, b turn) int {
		return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(a.round, b.round), cmp.Compare(a.distance, b.distance))
	})
	ranks := make(map[uint64]uint64, len(turns))
	for i, next := range turns {
		next.Rank = cmp.Or(candidates[i].Rank, candidates[i].Number)
		if i > 0 && candidates[i-1].Priority == next.Priority { // requeued jobs can have the same rank
			next.Rank = max(next.Rank, candidates[i-1].Rank+1)
		}
		ranks[next.Number] = next.Rank
		candidates[i] = next.Candidate
	}
	for i := range k.deepBuckets {
		k.deepBuckets[i].Rank = ranks[k.deepBuckets[i].Number]
	}
	for section, last := range k.truncated {
		last.Rank = ranks[last.Number]
		k.truncated[section] = last
	}
}

// useKeyTurn sends the limit key of a job that was just leased to the back of the round-robin, unless that would skip
// keys that the scan has not reached.
func (k *claimKind) useKeyTurn(job queuerules.Candidate) {
	if k.entries[job.Number].Phase == schema.Leased {
		return
	}
	bucket := k.bucketOf(job)
	txn.Put(&k.servedBuckets, bucket, true)
	if k.hasMoreKeys() {
		reached := search.SlotOf(k.Scan.Open[len(k.Scan.Open)-1])
		if reached.First() == bucket.First() && k.keyTurns.Distance(bucket) > k.keyTurns.Distance(reached) && !k.Scan.HasOpen(bucket) {
			return
		}
	}
	k.KeyTurns = schema.DecodeKeyTurns(k.KeyTurns).With(bucket).Encode()
}

// markDeepBuckets corrects which windows of a kind can hide a job that the claim could take. Those of a full key can't,
// however long its backlog is. Nor does a key get a second window while others of its priority wait for their turn.
//
// It reports whether a window counts although the picks have left no room, because one with a lower priority has taken
// some.
func (k *claimKind) markDeepBuckets(picks []queuerules.Pick) (isOutranked bool) {
	isAbovePicks := func(last queuerules.Candidate) bool {
		isPicked := func(p queuerules.Pick) bool { return p.Lane == &k.lane && p.Number == last.Number }
		return len(picks) > 0 && picks[len(picks)-1].Priority < last.Priority && slices.ContainsFunc(picks, isPicked)
	}
	isLimited := len(k.lane.Limits) > 0 || len(k.lane.KeyLimits) > 0
	for _, section := range []schema.Section{schema.RequeuedSection, schema.ReadySection, schema.DelayedSection} {
		switch last, ok := k.truncated[section]; {
		case !ok || !isLimited:
		case isAbovePicks(last):
			isOutranked = true
		case k.lane.HasRoom() && !k.lane.HasRoomFor(last.LimitKey):
			delete(k.truncated, section)
		}
	}
	for _, last := range k.deepBuckets {
		isOfBucket := func(p queuerules.Pick) bool { return p.Lane == &k.lane && p.LimitKey == last.LimitKey }
		if k.hasMoreKeys() && last.Priority <= k.lowestScanned() && (last.OrderKey == "" || slices.ContainsFunc(picks, isOfBucket)) {
			continue
		}
		if isAbovePicks(last) || (k.waitsForOrderKey(last) && len(picks) > 0 && picks[len(picks)-1].Priority < last.Priority) {
			isOutranked = true
		} else if !k.lane.HasRoomFor(last.LimitKey) {
			continue
		}
		if other, ok := k.truncated[schema.ReadySection]; !ok || last.Compare(other) < 0 {
			k.truncated[schema.ReadySection] = last
		}
	}
	return isOutranked
}

// keepAboveUnseenKeys drops the picks that a key could beat which a scan has left for the next claim. If the search has
// expected room in a key that has none, the scan has ended too early, so it drops them all.
func (c *claim) keepAboveUnseenKeys(picks []queuerules.Pick) []queuerules.Pick {
	for _, k := range c.kinds {
		if !k.hasMoreKeys() || !k.hadRoom {
			continue
		}
		wasFull := func(job schema.OccurrenceRow) bool {
			isOfKey := func(p queuerules.Pick) bool { return p.Lane == &k.lane && !p.Quarantine && p.LimitKey == job.LimitKey }
			return !k.lane.HasRoomFor(job.LimitKey) && !slices.ContainsFunc(picks, isOfKey)
		}
		if c.batch.ExpectsRoom && k.lane.HasRoom() && slices.ContainsFunc(k.Scan.Open, wasFull) {
			return c.dropAllPicks()
		}
		i := slices.IndexFunc(picks, func(p queuerules.Pick) bool { return p.Priority < k.lowestScanned() })
		switch {
		case i < 0, !k.lane.HasRoom() && !slices.ContainsFunc(picks[i:], k.sharesRoomWith):
		case i > 0:
			picks = picks[:i]
		case k.Scan.Widen(): // none of its keys has a job to give, so a wider scan must come first
			c.mustSearchAgain = true
			return c.dropAllPicks()
		}
	}
	return picks
}

// dropAllPicks ends a round before any kind has had its chance.
func (c *claim) dropAllPicks() []queuerules.Pick {
	for _, k := range c.kinds {
		k.wasRefused = true
	}
	return nil
}

// sharesRoomWith reports whether a pick takes room from all jobs of the kind.
func (k *claimKind) sharesRoomWith(p queuerules.Pick) bool {
	isShared := func(a *queuerules.Allowance) bool { return slices.Contains(k.lane.Limits, a) }
	return p.Lane == &k.lane || slices.ContainsFunc(p.Lane.Limits, isShared)
}

// addBucketsOf gives a kind windows for the first key buckets of the jobs that the claim has moved there.
func (k *claimKind) addBucketsOf(moved []schema.Slot, upTo int) {
	slices.SortFunc(moved, func(a, b schema.Slot) int {
		return cmp.Or(cmp.Compare(a.First(), b.First()), cmp.Compare(k.keyTurns.Distance(a), k.keyTurns.Distance(b)))
	})
	moved = slices.DeleteFunc(slices.Compact(moved), func(bucket schema.Slot) bool { return slices.Contains(k.buckets, bucket) })
	k.buckets = append(k.buckets, moved[:min(len(moved), max(upTo, search.MinKeys))]...)
}

// moveLeftovers moves the due jobs that the claim has left to where a scan finds or skips them: into their key buckets,
// or among the ready ones if they wait for the key of their queue. They were delayed, or an older release has written
// them.
func (c *claim) moveLeftovers(ctx context.Context, tx driver.Tx) error {
	locked := table.Find(jobqueue.LockEntryIfFree)
	for _, k := range c.kinds {
		for _, job := range k.lane.Candidates {
			entry, isLeft := k.entries[job.Number]
			isOutOfBucket := job.LimitKey != "" && entry.Phase != schema.Leased && !entry.IsInSlot()
			waitsForKey := entry.Phase == schema.Delayed && k.lane.HasRoom() && !k.lane.HasRoomFor(job.LimitKey)
			if isLeft && (isOutOfBucket || waitsForKey) {
				locked.Add(schema.OccurrenceRowAt(k.Queue, job.Number))
			}
		}
	}
	if locked.LookUps.Len() == 0 {
		return nil
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return err
	}
	moved := table.Update(schema.OccurrenceTable, jobqueue.MoveEntry)
	for row := range locked.Each {
		if row.Phase != schema.Leased && row.IsDue(c.now) {
			row.SetReady(c.request.Scope.EventStore, false)
			moved.Add(row)
			c.mustSearchAgain = true
		}
	}
	return tx.Write(ctx, moved.Write)
}

// updateKeyScans tells each kind's key scan which of its keys the committed claim has served, or why it has served
// none.
func (c *claim) updateKeyScans() {
	for _, k := range c.kinds {
		if k.Scan == nil {
			continue
		}
		if k.Scan.HasExtraKeys() && !k.wasRefused {
			k.Scan.ForgetIdleBuckets(k.bucketsWithJobs())
		}
		served := slices.DeleteFunc(slices.Clone(k.Scan.Open), func(job schema.OccurrenceRow) bool { return !k.servedBuckets[search.SlotOf(job)] })
		hadChance := k.lane.HasRoom() && !k.wasRefused && len(c.claimed) < c.request.Max && !c.needsMoreKinds && !c.isFull
		switch {
		case len(served) > 0:
			k.Scan.MarkServed(served)
		case k.bucketsWaitForOrderKeys(): // also if other jobs have filled the claim, as they may do each time
			k.Scan.MarkBlocked()
		case hadChance:
			k.Scan.IsFruitless = true
		}
	}
}

// bucketsWithJobs returns the key buckets that have given a job, or could.
func (k *claimKind) bucketsWithJobs() map[schema.Slot]bool {
	hasJobs := maps.Clone(k.servedBuckets)
	for _, job := range k.lane.Candidates {
		if !k.waitsForOrderKey(job) {
			txn.Put(&hasJobs, k.bucketOf(job), true)
		}
	}
	return hasJobs
}

// bucketsWaitForOrderKeys reports whether the claim has left candidates in key buckets, and all of them wait for
// another job of their order key.
func (k *claimKind) bucketsWaitForOrderKeys() (allWait bool) {
	for _, job := range k.lane.Candidates {
		if !k.entries[job.Number].IsInSlot() {
			continue
		}
		if !k.waitsForOrderKey(job) {
			return false
		}
		allWait = true
	}
	return allWait
}
