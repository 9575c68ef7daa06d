package claims

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var readyAfter = table.NewQuery(schema.OccurrenceTable, "event_store wake_at", "trigger_id queue_key", table.Show(wakeColumns))

// readyPage is how many entries a scan reads at a time. It skips the rest of a longer backlog.
const readyPage = 32

// A position among the ready entries of the wake index is behind all jobs of a trigger in a queue. The zero position is the beginning.
type position schema.QueueTriggerKey

func (p position) compare(other position) int {
	return cmp.Or(cmp.Compare(p.Trigger, other.Trigger), cmp.Compare(p.Queue, other.Queue))
}

// A rotation is how far claims have come in the ready entries. Each claim goes on where the last one has stopped, so no queue starves.
type rotation struct {
	at position
	// skips are the positions behind the backlogs that this round has skipped, and lastSkips those of the round before. Backlogs
	// last, so one read also gets the entries that follow the next of lastSkips.
	skips, lastSkips []position
}

// A readyScan finds one ready job of each trigger in each queue. It is a loose index scan: its cost does not depend on the
// length of backlogs.
type readyScan struct {
	request  occurrence.ClaimOccurrences
	queue    int64 // the only one that is wanted, or 0 for all
	rotation rotation
	endsLeft int // how often it has still to reach the end: twice if it has begun in the middle

	// What the last read has found.
	page      []schema.OccurrenceRow              // behind the rotation's position
	isLast    bool                                // nothing comes after the page
	following map[position][]schema.OccurrenceRow // the entry after each of some lastSkips; empty if there is none
}

func newReadyScan(req occurrence.ClaimOccurrences, view jobqueue.View, last rotation) readyScan {
	s := readyScan{request: req, queue: view.OnlyQueue(req.Scope), rotation: last}
	s.rotation.skips = slices.Clip(last.skips) // other claims share them
	s.restart()
	return s
}

// restart lets the scan see all entries once more.
func (s *readyScan) restart() {
	s.endsLeft = 2
	if s.rotation.at == (position{}) {
		s.endsLeft = 1
	}
}

func (s *readyScan) isDone() bool { return s.endsLeft == 0 }

func (s *readyScan) wants(key schema.QueueTriggerKey) bool {
	return (s.queue == 0 || s.queue == key.Queue) && wantsTrigger(s.request, key.Trigger)
}

// batchSize is how many triggers a claim wants at a time. Priorities hold among all triggers of one queue.
func (s *readyScan) batchSize() int {
	if s.queue != 0 {
		return math.MaxInt
	}
	return triggersPerBatch
}

// nextJobs returns the first ready job of each of the next wanted triggers. It stops at the end of a round.
func (s *readyScan) nextJobs(ctx context.Context, db driver.Reader) (found []schema.OccurrenceRow, err error) {
	s.page = nil
	s.isLast = false
	s.following = nil
	for len(found) < s.batchSize() {
		if err := s.fillPage(ctx, db); err != nil {
			return nil, err
		}
		if len(s.page) == 0 {
			s.rotation = rotation{lastSkips: s.rotation.skips}
			s.endsLeft--
			break
		}
		job := s.page[0]
		if s.wants(job.QueueTrigger()) {
			found = append(found, job)
		}
		s.skip(job.QueueTrigger())
	}
	return found, nil
}

// skip moves the position behind a trigger in a queue, and behind all that follow it and are not wanted.
func (s *readyScan) skip(key schema.QueueTriggerKey) {
	to := position(key)
	switch {
	case !wantsTrigger(s.request, key.Trigger), s.queue != 0 && key.Queue >= s.queue: // no later queue of this trigger is wanted
		to.Queue = math.MaxInt64
	case s.queue != 0:
		to.Queue = s.queue - 1
	}
	s.rotation.at = to
	s.page = slices.DeleteFunc(s.page, func(row schema.OccurrenceRow) bool { return position(row.QueueTrigger()).compare(to) <= 0 })
	if len(s.page) == 0 && !s.isLast {
		s.rotation.skips = append(s.rotation.skips, to)
	}
}

// fillPage leaves the page empty only at the end of the entries.
func (s *readyScan) fillPage(ctx context.Context, db driver.Reader) error {
	if len(s.page) > 0 || s.isLast {
		return nil
	}
	if rows, ok := s.following[s.rotation.at]; ok {
		s.page = rows
		s.isLast = len(rows) == 0
		return nil
	}
	page := table.Find(readyAfter, s.lookUp(s.rotation.at))
	page.Limit = readyPage
	first, isKnown := slices.BinarySearchFunc(s.rotation.lastSkips, s.rotation.at, position.compare)
	if isKnown {
		first++
	}
	ahead := s.rotation.lastSkips[first:]
	ahead = ahead[:min(len(ahead), triggersPerBatch)]
	following := table.Find(readyAfter)
	following.Limit = 1
	for _, p := range ahead {
		following.Add(s.lookUp(p))
	}
	if err := db.Read(ctx, &page.Read, &following.Read); err != nil {
		return err
	}
	s.page = page.Rows()
	s.isLast = len(s.page) < readyPage
	s.following = map[position][]schema.OccurrenceRow{}
	for i, p := range ahead {
		s.following[p] = nil
		if i < following.Found.Len() { // the positions ascend, so only the last ones can have found nothing
			s.following[p] = []schema.OccurrenceRow{following.Row(i)}
		}
	}
	return nil
}

func (s *readyScan) lookUp(p position) schema.OccurrenceRow {
	wake := schema.Wake{EventStore: s.request.Scope.EventStore, At: schema.WakeNow}
	return schema.OccurrenceRow{Queue: p.Queue, Item: schema.ItemOf(p.Trigger), Wake: wake}
}
