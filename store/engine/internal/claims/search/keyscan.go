package search

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var bucketsAfter = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at", table.Show(jobqueue.CandidateColumns))

const (
	MinKeys     = 4   // with room that a scan looks for. Some may have only jobs that wait for their order keys
	maxFullKeys = 128 // that it passes over

	minBucketPage = 8   // jobs in one read
	maxBucketPage = 256 //
	pageAfterStop = 2   // enough to tell whether the next key has a backlog too
)

// A bucketRange has the key buckets behind after, up to and including last.
type bucketRange struct{ after, last schema.Slot }

// rangesOf returns all key buckets in the order of their turns: by priority, and within each from behind the one that
// was served last.
func rangesOf(turns schema.KeyTurns) (ranges []bucketRange) {
	after := schema.Slot(math.MinInt64)
	for _, served := range slices.Sorted(slices.Values(turns)) {
		before := served.First() - 1
		ranges = append(ranges, bucketRange{after, before}, bucketRange{served, served.Last()}, bucketRange{before, served})
		after = served.Last()
	}
	return append(ranges, bucketRange{after, schema.LastSlot})
}

// A KeyScan finds the next keys of a kind that have ready jobs and room, without a transaction. It is a loose index
// scan of the key buckets (schema/key_slots.go), so its cost depends neither on the backlog of a key nor on the number
// of keys.
//
//  1. It reads a page of jobs from its position on, and takes the first job of each key bucket. If the page ends within
//     a backlog, it goes on behind that key bucket. The process remembers such stops, so the next time one read gets
//     what follows many of them.
//  2. When it has as many keys as it lacks, it reads their room.
//  3. It ends with enough open keys, at the end of its ranges, or after maxFullKeys without room. keyrounds.go says how
//     the next goes on.
type KeyScan struct {
	Kind     *DueKind
	limits   []schema.LimitRow // those of the kind that are per key
	rotation *keyRotation
	turns    schema.KeyTurns
	want     int // open keys
	mayPass  int // how many more full keys

	rest       []bucketRange // that it has still to pass
	pages      []bucketPage
	jobsPerKey int                    // as the last page has suggested; 0 after a long backlog
	keysBefore int                    // that the last scan has seen
	unchecked  []schema.OccurrenceRow // first jobs of key buckets
	extra      []schema.OccurrenceRow // more of these, which are out of turn
	isResumed  bool                   // it goes on where another has ended
	isChecked  bool                   // step 2 has been done once

	// Its results.
	Open        []schema.OccurrenceRow // the first job of each key bucket whose key has room. With IsEnough, the last is the last in turn
	MaxRoom     int                    // of these keys
	full        []*limits.Use
	plain       []schema.OccurrenceRow // the first ready job of each section that is in no key bucket
	openPlain   []schema.OccurrenceRow // those of them that have room
	IsEnough    bool                   // it has ended because it has all keys that it wants, and more can follow
	IsFruitless bool                   // no job of these key buckets can begin, for reasons of their own
}

// A bucketPage has all key buckets with ready jobs in a range.
type bucketPage struct {
	bucketRange
	firsts        []schema.OccurrenceRow
	endsInBacklog bool // its last key bucket has several jobs, and can have many more
}

func newBucketPage(after schema.Slot, jobs []schema.OccurrenceRow, limit int) bucketPage {
	p := bucketPage{bucketRange: bucketRange{after, math.MaxInt64}}
	if n := len(jobs); n == limit && jobs[n-1].IsInSlot() {
		p.last = SlotOf(jobs[n-1])
		p.endsInBacklog = jobs[n-2].At == jobs[n-1].At
	}
	p.firsts = slices.CompactFunc(jobs, func(a, b schema.OccurrenceRow) bool { return a.At == b.At })
	return p
}

// SlotOf returns the key bucket that a ready job is in.
func SlotOf(job schema.OccurrenceRow) schema.Slot { return schema.Slot(job.At) }

// ScanKeys carries out some scans. They share each read.
func ScanKeys(ctx context.Context, db driver.Reader, book *limits.Book, scans []*KeyScan, now time.Time) error {
	scans = slices.Clone(scans)
	for _, k := range scans {
		k.limits = limitsPerKey(book, k.Kind.Trigger)
	}
	for isFirst := true; len(scans) > 0; isFirst = false {
		for needsPlain := isFirst; ; needsPlain = false {
			hasRead, err := readBucketPages(ctx, db, scans, needsPlain)
			if err != nil {
				return err
			}
			if !hasRead {
				break
			}
		}
		demand := map[limits.Key]int{}
		for _, k := range scans {
			for _, job := range k.toCheck() {
				for _, key := range k.keysOf(job) {
					demand[key] = 1
				}
			}
		}
		if err := book.ReadKeys(ctx, db, demand, now); err != nil {
			return err
		}
		scans = slices.DeleteFunc(scans, func(k *KeyScan) bool { return k.check(book.Use, now) })
	}
	return nil
}

// lacking returns how many keys the scan collects before it reads their room. That grows while they turn out to be
// full.
func (k *KeyScan) lacking() int {
	missing := k.want - len(k.Open)
	return max(missing, min(2*len(k.full), k.mayPass, maxFullKeys))
}

// walk takes key buckets from the pages. It reports whether it needs another page.
func (k *KeyScan) walk() (needsPage bool) {
	for len(k.rest) > 0 && len(k.unchecked) < k.lacking() {
		r := &k.rest[0]
		r.after = k.skipEmpty(r.after)
		if r.after >= r.last {
			k.rest = k.rest[1:]
			continue
		}
		i := slices.IndexFunc(k.pages, func(p bucketPage) bool { return p.after <= r.after && r.after < p.last })
		if i < 0 {
			return true
		}
		page := k.pages[i]
		i = slices.IndexFunc(page.firsts, func(job schema.OccurrenceRow) bool { return SlotOf(job) > r.after })
		if i < 0 || !page.firsts[i].IsInSlot() || SlotOf(page.firsts[i]) > r.last {
			k.rotation.pass(r.after, r.last+1, false)
			r.after = r.last
			continue
		}
		next := SlotOf(page.firsts[i])
		k.rotation.pass(r.after, next, page.endsInBacklog && next == page.last)
		k.unchecked = append(k.unchecked, page.firsts[i])
		r.after = next
	}
	return false
}

// skipEmpty moves a position over the key buckets before the first job that the probe has found.
func (k *KeyScan) skipEmpty(after schema.Slot) schema.Slot {
	if !k.Kind.firstReady.IsInSlot() {
		return schema.LastSlot
	}
	return max(after, SlotOf(k.Kind.firstReady)-1)
}

// stopsAhead returns the positions behind which the scan will probably have to read, in ascending order.
func (k *KeyScan) stopsAhead() (stops []schema.Slot) {
	upTo := k.lacking() - len(k.unchecked)
	for i, r := range k.rest {
		r.after = k.skipEmpty(r.after)
		if r.after >= r.last || len(stops) >= upTo {
			continue
		}
		if i > 0 {
			stops = append(stops, r.after)
		}
		stops = append(stops, k.rotation.stopsIn(r, upTo-len(stops))...)
	}
	stops = slices.DeleteFunc(stops, func(stop schema.Slot) bool {
		return slices.ContainsFunc(k.pages, func(p bucketPage) bool { return p.after <= stop && stop < p.last })
	})
	slices.Sort(stops)
	return slices.Compact(stops)
}

func (k *KeyScan) lookUp(after schema.Slot) schema.OccurrenceRow {
	row := k.Kind.In(schema.Ready)
	row.At = int64(after)
	return row
}

// A pageRead is the look-ups of several scans that have the same limit.
type pageRead struct {
	*table.Read[schema.OccurrenceRow]
	scans  []*KeyScan // of each look-up
	afters []schema.Slot
}

func (r *pageRead) add(k *KeyScan, after schema.Slot) {
	r.Add(k.lookUp(after))
	r.scans = append(r.scans, k)
	r.afters = append(r.afters, after)
}

// each calls found for each look-up. Those of one scan must ascend. Then one that finds less than the limit has reached
// the last ready job, and the next one begins with no greater job than that.
func (r *pageRead) each(found func(k *KeyScan, after schema.Slot, jobs []schema.OccurrenceRow)) {
	jobs := r.Rows()
	for i, k := range r.scans {
		n := 0
		for n < min(r.Limit, len(jobs)) && jobs[n].QueueTrigger() == k.Kind.Key() && (n == 0 || isBefore(jobs[n-1], jobs[n])) {
			n++
		}
		found(k, r.afters[i], jobs[:n:n])
		jobs = jobs[n:]
	}
}

func isBefore(a, b schema.OccurrenceRow) bool {
	return a.At < b.At || a.At == b.At && a.Number < b.Number
}

// readBucketPages lets the scans walk, and reads the pages that they need next. It reports whether there were any.
func readBucketPages(ctx context.Context, db driver.Reader, scans []*KeyScan, needsPlain bool) (hasRead bool, _ error) {
	var reads []*driver.Read
	newRead := func(limit int) *pageRead {
		r := &pageRead{Read: table.Find(bucketsAfter)}
		r.Limit = limit
		reads = append(reads, &r.Read.Read)
		return r
	}
	plain := newRead(1)
	afterStops := newRead(pageAfterStop)
	pages := map[int]*pageRead{} // by their size
	for _, k := range scans {
		if needsPlain && k.Kind.firstReady.IsInSlot() {
			plain.add(k, schema.LastSlot)
		}
		if !k.walk() {
			continue
		}
		stops := k.stopsAhead()
		for _, stop := range stops {
			afterStops.add(k, stop)
		}
		size := k.nextPageSize(len(stops))
		if pages[size] == nil {
			pages[size] = newRead(size)
		}
		pages[size].add(k, k.rest[0].after)
	}
	if len(pages) == 0 && len(plain.scans) == 0 {
		return false, nil
	}
	if err := db.Read(ctx, reads...); err != nil {
		return false, err
	}
	plain.each(func(k *KeyScan, _ schema.Slot, jobs []schema.OccurrenceRow) {
		if len(jobs) > 0 && !jobs[0].IsBlocked() {
			k.plain = append(k.plain, jobs[0])
		}
	})
	for size, read := range pages {
		read.each(func(k *KeyScan, after schema.Slot, jobs []schema.OccurrenceRow) { k.addPage(after, jobs, size) })
	}
	afterStops.each(func(k *KeyScan, after schema.Slot, jobs []schema.OccurrenceRow) {
		k.pages = append(k.pages, newBucketPage(after, jobs, pageAfterStop))
	})
	return true, nil
}

// nextPageSize returns about as many jobs as the lacking keys have, apart from those behind known stops. What a page
// reads of a backlog is wasted, so it counts only on as many keys as scans have met. It is a multiple of minBucketPage,
// so that scans share their reads.
func (k *KeyScan) nextPageSize(stops int) int {
	expected := max(k.keysBefore, 2*k.keysSeen())
	keys := min(k.lacking()-len(k.unchecked), expected) - stops
	pages := (keys*k.jobsPerKey + minBucketPage - 1) / minBucketPage
	return min(max(pages, 1)*minBucketPage, maxBucketPage)
}

func (k *KeyScan) keysSeen() int { return len(k.Open) + len(k.full) + len(k.unchecked) }

func (k *KeyScan) addPage(after schema.Slot, jobs []schema.OccurrenceRow, size int) {
	rows := len(jobs)
	ofLastKey := rows - slices.IndexFunc(jobs, func(job schema.OccurrenceRow) bool { return job.At == jobs[rows-1].At })
	page := newBucketPage(after, jobs, size)
	k.pages = append(k.pages, page)
	switch keys := len(page.firsts); {
	case page.endsInBacklog && ofLastKey >= minBucketPage: // a long backlog is skipped, not read
		k.jobsPerKey = 0
	case keys > 1:
		k.jobsPerKey = min((rows-ofLastKey+keys-2)/(keys-1), minBucketPage)
	}
}

// toCheck returns the jobs whose keys step 2 reads.
func (k *KeyScan) toCheck() []schema.OccurrenceRow {
	if k.isChecked {
		return k.unchecked
	}
	return slices.Concat(k.unchecked, k.extra, k.plain)
}

func (k *KeyScan) keysOf(job schema.OccurrenceRow) (keys []limits.Key) {
	for _, limit := range k.limits {
		keys = append(keys, limits.KeyOf(limit, k.Kind.Scope, job.LimitKey))
	}
	return keys
}

// A useOf returns a key that was read.
type useOf func(limits.Key) *limits.Use

// hasRoom reports whether the key of a job has room, and notes it otherwise.
func (k *KeyScan) hasRoom(use useOf, job schema.OccurrenceRow, now time.Time) bool {
	upTo := math.MaxInt32
	for _, key := range k.keysOf(job) {
		u := use(key)
		if u.Room(now) == 0 {
			k.full = append(k.full, u)
			return false
		}
		if u.Options.Concurrency > 0 { // its places are only an upper bound
			upTo = min(upTo, u.Options.Concurrency)
		}
	}
	k.MaxRoom = max(k.MaxRoom, upTo)
	return true
}

// check is steps 2 and 3. It reports whether the scan has ended.
func (k *KeyScan) check(use useOf, now time.Time) (hasEnded bool) {
	for _, job := range k.unchecked {
		if k.hasRoom(use, job, now) {
			k.Open = append(k.Open, job)
		} else {
			k.mayPass--
		}
	}
	for _, job := range k.plain {
		isOutOfBucket := job.LimitKey != "" // a claim moves it, and so gets to those behind it
		if !k.isChecked && (isOutOfBucket || k.hasRoom(use, job, now)) {
			k.openPlain = append(k.openPlain, job)
		}
	}
	k.pages = slices.DeleteFunc(k.pages, func(p bucketPage) bool {
		return len(k.rest) > 0 && len(k.pages) > maxFullKeys && p.last <= k.rest[0].after
	})
	k.unchecked = nil
	k.isChecked = true
	k.IsEnough = len(k.Open) >= k.want && len(k.rest) > 0
	if !k.IsEnough && len(k.rest) > 0 && k.mayPass > 0 {
		return false
	}
	for _, job := range k.extra {
		canWait := k.IsEnough && k.compareTurns(job, k.Open[len(k.Open)-1]) > 0
		if !canWait && !k.HasOpen(SlotOf(job)) && k.hasRoom(use, job, now) {
			k.Open = slices.Insert(k.Open, 0, job)
		}
	}
	k.IsFruitless = len(k.Open) == 0
	return true
}

// compareTurns orders the jobs of key buckets by priority, and then by the turns of their keys.
func (k *KeyScan) compareTurns(a, b schema.OccurrenceRow) int {
	return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(k.turns.Distance(SlotOf(a)), k.turns.Distance(SlotOf(b))))
}

// HasOpen reports whether the scan has found room in a key bucket.
func (k *KeyScan) HasOpen(bucket schema.Slot) bool {
	return slices.ContainsFunc(k.Open, func(job schema.OccurrenceRow) bool { return SlotOf(job) == bucket })
}
