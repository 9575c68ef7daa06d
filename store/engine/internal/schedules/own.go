package schedules

import (
	"bytes"
	"hash/maphash"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// maxOwnSchedules bounds the memory of a program that keeps setting new schedules.
const maxOwnSchedules = 100_000

// startTime tells two calls at a program's start from a later change, such as after a reload of its settings.
const startTime = time.Minute

// ownSchedules are the schedules that a store handle has set. They tell a deployment, which replaces a schedule of earlier code,
// from two calls of one program that use the same id by mistake. The zero value is empty.
//
// A schedule is added inside its transaction, so that concurrent calls see each other, and stays if that is rolled back. So an
// entry counts only together with a stored schedule that matches it.
type ownSchedules struct {
	mu   sync.Mutex
	last map[ownSchedule]lastSet
}

type ownSchedule struct {
	scope       countersign.Scope
	id, trigger string
}

// A lastSet describes the last call that has set a schedule.
type lastSet struct {
	hash      uint64
	at        time.Time // by the store's clock
	isUnnamed bool
}

// add notes that the handle has set a schedule. The request has its scope.
func (o *ownSchedules) add(req occurrence.SetSchedule, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.last) >= maxOwnSchedules {
		clear(o.last)
	}
	s := req.Schedule
	txn.Put(&o.last, ownSchedule{req.Scope, s.ID, s.Trigger}, lastSet{hashOf(s), now, req.IsUnnamed})
}

// conflicts reports whether a request would replace a stored schedule of this handle by mistake.
func (o *ownSchedules) conflicts(req occurrence.SetSchedule, stored occurrence.Schedule, now time.Time) bool {
	o.mu.Lock()
	last, isOwn := o.last[ownSchedule{req.Scope, stored.ID, stored.Trigger}]
	o.mu.Unlock()
	if !isOwn || stored.Trigger != req.Schedule.Trigger {
		return isOwn
	}
	isRecent := now.Sub(last.at).Abs() < startTime // a concurrent call can have read the clock after this one
	return req.IsUnnamed && last.isUnnamed && isRecent && last.hash == hashOf(stored) && !areAlike(stored, req.Schedule)
}

// areAlike reports whether two schedules would record the same jobs.
func areAlike(a, b occurrence.Schedule) bool {
	return recordAlike(a, b) && a.LimitKey == b.LimitKey && bytes.Equal(a.Payload, b.Payload)
}

var scheduleSeed = maphash.MakeSeed()

// hashOf stands for the times and the payload of a schedule, which can be too large to keep.
func hashOf(s occurrence.Schedule) uint64 {
	return maphash.Comparable(scheduleSeed, [...]string{s.Cron, s.TimeZone, s.LimitKey, string(s.Payload)})
}
