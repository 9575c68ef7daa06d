package schema

import (
	"math"
	"time"
)

const numberShift = 10

// NumberAt returns the least number that a job gets at a time.
func NumberAt(t time.Time) uint64 {
	return uint64(min(max(t.UnixMicro(), 0), math.MaxInt64>>numberShift)) << numberShift
}

// TimeOfNumber returns about when the job with a number was recorded.
func TimeOfNumber(number uint64) time.Time {
	return time.UnixMicro(int64(number >> numberShift)) //nolint:gosec // the shift makes it fit
}
