package runner

import (
	"context"
	"errors"
	"hash/crc32"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/repeat"
)

// The delays of a job whose function could not begin.
const (
	firstOutageDelay   = time.Second
	longestOutageDelay = 30 * time.Second
)

// IsOutage reports whether the error of a request says that the store or the server was unavailable. If that has kept a user's
// function from beginning, no attempt counts. A cancelled context is no outage: the handler may have ended it after a failure of its own.
func IsOutage(err error) bool {
	willPass := errors.Is(err, countersign.ErrRetryable) || errors.Is(err, countersign.ErrUnknownOutcome)
	return willPass && !errors.Is(err, ErrAborted) && !errors.Is(err, context.Canceled)
}

// OutageDelay returns how long a claimed job waits after an outage. The delay doubles with each claim that has counted no attempt.
// The id takes up to half of it away, so that the jobs of one outage don't all come back together.
func OutageDelay(id string, epoch uint64, attempt int) time.Duration {
	uncounted := int(epoch) - attempt //nolint:gosec // an epoch counts claims
	delay := repeat.Delay(uncounted+1, firstOutageDelay, longestOutageDelay)
	const steps = 1_000
	share := time.Duration(crc32.ChecksumIEEE([]byte(id)) % steps)
	return max(delay-delay/2/steps*share, firstOutageDelay)
}
