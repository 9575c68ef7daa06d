package eventlog

import (
	"cmp"
	"time"

	"github.com/countersign/countersign/internal/repeat"
)

// NotQuarantinedError is another name for [NotFailedError].
//
// Deprecated: Use [NotFailedError].
type NotQuarantinedError = NotFailedError

// RetryDelay returns how long a partition waits after so many failures.
//
// Deprecated: Read the partition's RetryAt.
func RetryDelay(failures int) time.Duration {
	if failures < 1 {
		return 0
	}
	return repeat.Delay(failures, FirstRetry, LongestRetry)
}

// PageLimit returns the size of a page: limit, or [DefaultPageLimit] for 0. It refuses a limit that
// is negative or above [MaxPageLimit].
//
// Deprecated: Each request checks its own limit.
func PageLimit(limit int) (int, error) {
	if err := checkPageLimit(limit); err != nil {
		return 0, err
	}
	return cmp.Or(limit, DefaultPageLimit), nil
}
