package flowstore

import "time"

// KeyLifetime is how long the other system is trusted to know the idempotency key of a Step. Many providers forget one
// after 24 hours. It is stored format, because the Until of a begun Step is the time of its first attempt plus
// KeyLifetime.
const KeyLifetime = 24 * time.Hour

// FirstSentAt returns when a Step, or the undo of one, was first sent with its key. It is zero for a step of another kind, and for a
// repeatable one. If an older release has begun the step, its last write is all that is known, and the true time can be earlier.
func (s Step) FirstSentAt() time.Time {
	switch {
	case s.Kind != KindStep || !s.IsBegun:
		return time.Time{}
	case s.Until.IsZero():
		return s.At
	}
	return s.Until.Add(-KeyLifetime)
}

// MayKeyBeForgotten reports whether another attempt at an open Step can repeat its effect, because its key is so old.
func (s Step) MayKeyBeForgotten(now time.Time) bool {
	sentAt := s.FirstSentAt()
	return s.Outcome == nil && !sentAt.IsZero() && now.Sub(sentAt) > KeyLifetime
}
