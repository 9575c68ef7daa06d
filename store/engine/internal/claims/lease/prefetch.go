package lease

import (
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// To lock and read the picked jobs takes a round trip, during which all other claims of the trigger wait. So a claim on a server locks the
// first jobs of each window together with the trigger, and reads their payloads. Mostly its picks are among them.
const (
	minPrefetch = 8 // jobs of a section

	// maxPrefetchBytes fits into the buffers of a connection. The server does not end a transaction that waits for a frozen process to
	// take its reply.
	maxPrefetchBytes = 128 << 10
)

var (
	lockDue      = table.With(jobqueue.DueAfter, table.Locked, table.SkipLocked)
	prefetchDue  = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number", table.Locked, table.SkipLocked)
	prefetchSlot = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase at", "", table.Locked, table.SkipLocked)
)

// canPrefetch reports whether so many jobs are small enough, if they are like the last ones.
func (c *claim) canPrefetch(jobs int) bool {
	size := int(c.history.jobBytes.Load())
	return size > 0 && jobs*size <= maxPrefetchBytes
}

// findPrefetch returns the reads for lockInQueue.
func (c *claim) findPrefetch() (windows windowReads) {
	expected := min(max(c.history.expectedJobs(), minPrefetch), c.request.Max)
	for _, t := range c.triggers {
		size := min(expected, t.window, search.SettingsOf(t.QueueTriggerRow).LiveLeases)
		for _, section := range t.Sections {
			if section != schema.LeasedSection { // a lock would hold up a late renewal
				c.addLockingWindow(&windows, prefetchDue, t, section, size)
			}
		}
		for _, slot := range t.slots {
			lookUp := t.In(schema.Ready)
			lookUp.At = int64(slot)
			windows.of(prefetchSlot, schema.ReadySection, (size+len(t.slots)-1)/len(t.slots)).Add(lookUp)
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

// notePrefetched replaces the jobs of the last round, which the claim may have changed since.
func (c *claim) notePrefetched(windows windowReads) {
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
