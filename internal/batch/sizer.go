package batch

import "time"

// A sizer chooses the size of each batch, so that a bad message is found in few transactions.
//
// After a failure, one of the first messages is a suspect. If the handler has left its loop, the message at which it
// has done so is the likely one, so the next batch ends just before it. Otherwise the suspects are halved. A suspect
// that would have a batch to itself is handled alone instead, which gives it its own error.
//
// Failures often come in series, for example while a table is missing. So the message after a failed one is a suspect
// too, and a handler that always fails costs about one transaction for each message. After a success, the batches grow
// again.
type sizer struct {
	size     int // of the next batch
	suspects int // how many of the first messages may be the bad one
	// isSlow says that the suspects are handled one by one, because their failure has taken long. It has probably
	// waited for a locked row, and each half with that row would wait again.
	isSlow bool
}

const (
	growth      = 8
	slowFailure = 2 * time.Second
)

func newSizer() sizer { return sizer{size: MaxMessages} }

// suspectsFirst reports whether the first message must be handled alone.
func (s *sizer) suspectsFirst() bool { return s.suspects > 0 && (s.size <= 1 || s.isSlow) }

// afterFailure follows a failed batch of n messages. position is where the handler has left its loop, or [nowhere].
func (s *sizer) afterFailure(n, position int, duration time.Duration) {
	if position == nowhere {
		*s = sizer{size: n / 2, suspects: n, isSlow: duration > slowFailure}
	} else {
		*s = sizer{size: position, suspects: position + 1}
	}
}

// afterCommit follows a committed batch of n messages.
func (s *sizer) afterCommit(n int) {
	if s.suspects = max(s.suspects-n, 0); s.suspects > 0 {
		s.size = s.suspects / 2
	} else {
		s.size = min(growth*s.size, MaxMessages)
	}
}

// afterSuspect follows a suspect that was handled alone.
func (s *sizer) afterSuspect(hasFailed bool) {
	switch {
	case hasFailed:
		*s = sizer{suspects: 1}
	case s.suspects > 1:
		s.afterCommit(1)
	default:
		*s = sizer{size: 2}
	}
}
