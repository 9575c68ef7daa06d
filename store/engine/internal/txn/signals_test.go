package txn

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestWaitersLeaveNothingBehind(t *testing.T) {
	var s Signals
	const q = "notice"
	one, leaveOne := s.Listen(q)
	two, leaveTwo := s.Listen(q)
	assert.Equal(t, one, two)
	leaveOne()
	assert.Len(t, s.waiting, 1)
	leaveTwo()
	assert.Empty(t, s.waiting)

	woken, leave := s.Listen(q)
	s.Wake(q)
	<-woken
	later, leaveLater := s.Listen(q)
	leave() // of a signal that is over: the later one stays
	assert.Len(t, s.waiting, 1)
	s.WakeAll()
	<-later
	leaveLater()
	assert.Empty(t, s.waiting)
}

func TestNoticesOfWorkHaveACooldown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Shared
		delayOf := func(send func(string), notice string) time.Duration {
			woken, leave := s.Signals.Listen(notice)
			defer leave()
			began := time.Now()
			send(notice)
			<-woken
			return time.Since(began)
		}
		const work = WorkNotice + "shop"
		assert.Zero(t, delayOf(s.Heard, work), "the first")
		for range 10 {
			delay := delayOf(s.Heard, work)
			assert.GreaterOrEqual(t, delay, minCooldown)
			assert.LessOrEqual(t, delay, maxCooldown)
			assert.Zero(t, delayOf(s.Signals.Wake, work), "from within the process")
			assert.Zero(t, delayOf(s.Heard, "cancel"), "of another sort")
		}
		s.FoundWork(work)
		assert.Zero(t, delayOf(s.Heard, work), "after a successful claim")
		time.Sleep(maxCooldown)
		assert.Zero(t, delayOf(s.Heard, work), "after a quiet time")
	})
}
