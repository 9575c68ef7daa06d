package rules

import (
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/relay"
)

// IsAhead reports whether At is later than any lease or pause that begins now would end. Then the store's clock was set back.
func (l OwnerLease) IsAhead(now time.Time) bool {
	var longest time.Duration
	switch {
	case l.Relay != "":
		longest = relay.MaxLease
	case l.Attempts > 0 || l.LastError != "":
		longest = longestRetryAfter
	}
	return clockjump.IsAhead(l.At.Add(-longest), now)
}
