package txn

import (
	"testing"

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
