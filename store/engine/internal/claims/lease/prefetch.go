package lease

import (
	"slices"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// To lock and read the picked jobs takes a round trip, during which all other claims of the trigger wait. So a claim on a server locks the
// first jobs of each window together with the trigger, and reads their payloads. There are two ways:
//
//   - If any job of a trigger can run, its windows are the first jobs that the claim can lock. So it never picks those of another claim.
//   - Jobs with keys may have to wait, and need wide windows. The claim reads those without locks, and locks only their first jobs, among
//     which its picks mostly are.
//
// An optimist with lockIfFree goes the second way without the locks. To write a pick is its lock.
const (
	minPrefetch = 32 // jobs of a section

	// maxPrefetchBytes fits into the buffers of a connection. Behind a pooler, the server may not notice that a frozen process
	// does not take its reply.
	maxPrefetchBytes = 128 << 10
)

var (
	lockDue       = table.With(jobqueue.DueAfter, table.Locked, table.SkipLocked)
	prefetchDue   = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number", table.Locked, table.SkipLocked)
	readAheadDue  = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number")
	readAheadSlot = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase at", "")
	prefetchSlot  = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase at", "", table.Locked, table.SkipLocked)
)

// mayPrefetch reports whether the claim can read jobs together with their windows.
func (c *claim) mayPrefetch() bool { return c.server != nil || c.readsAhead }

// canPrefetch reports whether so many jobs are small enough, if they are like the last ones.
func (c *claim) canPrefetch(jobs int) bool {
	size := int(c.history.jobBytes.Load())
	return size > 0 && jobs*size <= maxPrefetchBytes
}

// mayLockWindows reports whether a trigger can go the first way. A request without a Wait must see all jobs, also those to quarantine.
func (c *claim) mayLockWindows(t *claimTrigger) bool {
	hasKey := func(job schema.OccurrenceRow) bool { return job.OrderKey != "" || job.LimitKey != "" }
	return c.request.Wait > 0 && !slices.ContainsFunc(t.Heads(), hasKey)
}

// chooseLockingWindows follows the choice of the claim's locking. With lockIfFree, it would also lock the jobs of a trigger that it then
// skips. The holder would take later ones, and under a tight limit users would notice that.
func (c *claim) chooseLockingWindows() {
	for _, t := range c.triggers {
		t.locksWindows = c.mayLockWindows(t) && (c.locking != lockIfFree || !c.hasLimits(t))
		if t.locksWindows {
			t.window = c.expectedOf(t)
		}
	}
}

// expectedOf returns how many jobs of a section are worth a lock.
func (c *claim) expectedOf(t *claimTrigger) int {
	jobs := min(t.window, c.request.Max)
	if c.hasLimits(t) {
		jobs = min(jobs, max(c.history.expectedJobs(), minPrefetch), search.SettingsOf(t.QueueTriggerRow).LiveLeases)
	}
	return jobs
}

// findWindows returns the reads for the windows of all sections.
func (c *claim) findWindows() (windows windowReads) {
	jobs := 0
	for _, t := range c.triggers {
		jobs += t.window * len(t.Sections)
	}
	lock := lockDue
	if c.canPrefetch(jobs) {
		lock = prefetchDue
	}
	for _, t := range c.triggers {
		for _, section := range t.Sections {
			if t.locksWindows && section != schema.LeasedSection {
				c.addLockingWindow(&windows, lock, t, section, t.windowIn(section))
			} else {
				windows.of(jobqueue.DueAfter, section, t.windowIn(section)).Add(t.startOfWindow(section))
			}
		}
	}
	return windows
}

// findPrefetch returns the reads of the second way.
func (c *claim) findPrefetch() (windows windowReads) {
	due, inSlot := prefetchDue, prefetchSlot
	if c.optimist != nil {
		due, inSlot = readAheadDue, readAheadSlot
	}
	for _, t := range c.triggers {
		size := c.expectedOf(t)
		for _, section := range t.Sections {
			if !t.locksWindows && section != schema.LeasedSection { // a lock would hold up a late renewal
				c.addLockingWindow(&windows, due, t, section, size)
			}
		}
		for _, slot := range t.slots {
			lookUp := t.In(schema.Ready)
			lookUp.At = int64(slot)
			windows.of(inSlot, schema.ReadySection, (size+len(t.slots)-1)/len(t.slots)).Add(lookUp)
		}
	}
	jobs := 0
	for _, read := range windows {
		jobs += read.LookUps.Len() * read.Limit
	}
	if !c.canPrefetch(jobs) {
		return nil
	}
	return windows
}

// addLockingWindow adds a window that ends with the due jobs of its section, so that it locks no others.
func (c *claim) addLockingWindow(windows *windowReads, q *table.Query[schema.OccurrenceRow], t *claimTrigger, section schema.Section, size int) {
	read := windows.of(q, section, size)
	read.Add(t.startOfWindow(section))
	read.Until = append(read.Until, section.LastDue(c.now))
}

// noteLockedWindows follows [claim.addCandidates]. It forgets the jobs of the last round, which the claim may have changed since.
func (c *claim) noteLockedWindows(windows windowReads) {
	for _, t := range c.triggers {
		if !t.locksWindows {
			continue
		}
		t.locksWindows = !slices.ContainsFunc(t.lane.Candidates, func(job queuerules.Candidate) bool { return job.OrderKey != "" || job.LimitKey != "" })
		for _, head := range t.Heads() {
			if _, isFound := t.entries[head.Number]; c.round == 1 && !isFound {
				t.missed = append(t.missed, head.Number)
			}
		}
	}
	c.locked = map[jobqueue.JobKey]schema.OccurrenceRow{}
	for _, read := range windows {
		if read.Columns == nil {
			c.noteLocked(read.Read)
		}
	}
}

// noteLocked takes a read of whole jobs.
func (c *claim) noteLocked(read *table.Read[schema.OccurrenceRow]) {
	for row := range read.Each {
		c.locked[jobqueue.KeyOf(row)] = row
	}
	if read.Found.Len() > 0 {
		c.history.jobBytes.Store(int64(driver.BytesOf(read.Found.Values...) / read.Found.Len()))
	}
}
