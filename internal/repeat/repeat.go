// Package repeat retries a database request while it is unknown whether the request has taken effect. It also computes
// retry delays, and shortens error texts for storage.
package repeat

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/timer"
)

// The first and the longest pause that [WhileUnknown] makes before it retries a request.
const (
	firstPause   = 10 * time.Millisecond
	longestPause = 3 * time.Second
)

// WhileUnknown calls send, and retries while it is unknown whether the request has taken effect
// ([countersign.ErrUnknownOutcome]). The request must have an id that makes it safe to repeat. The argument times is
// the maximum number of retries. Retries also stop when ctx ends or the store is closed.
//
// The outcome is known once a retry succeeds, or returns [countersign.ErrRefused] or [countersign.ErrConflict]. After
// any other error, it stays unknown.
func WhileUnknown[R any](ctx context.Context, times int, send func() (R, error)) (R, error) {
	res, err := send()
	if !errors.Is(err, countersign.ErrUnknownOutcome) {
		return res, err
	}
	unknown := err
	for pause := firstPause; times > 0 && sleep(ctx, pause); pause = min(3*pause, longestPause) {
		times--
		if res, err = send(); err == nil || errors.Is(err, countersign.ErrRefused) || errors.Is(err, countersign.ErrConflict) {
			return res, err
		}
		if errors.Is(err, countersign.ErrClosed) {
			break
		}
	}
	var none R
	if errors.Is(err, countersign.ErrUnknownOutcome) {
		return none, err
	}
	return none, fmt.Errorf("%w; later: %v", unknown, err) //nolint:errorlint // the later error would say that nothing was written
}

func sleep(ctx context.Context, d time.Duration) bool {
	due, stopTimer := timer.Start(d)
	defer stopTimer()
	select {
	case <-due:
		return true
	case <-ctx.Done():
		return false
	}
}

// Delay returns how long to wait after a number of consecutive failures. The delay begins at first, and doubles with
// each further failure, up to longest.
func Delay(failures int, first, longest time.Duration) time.Duration {
	if failures < 1 {
		return 0
	}
	delay := first
	for ; failures > 1 && delay < longest; failures-- {
		delay *= 2
	}
	return min(delay, longest)
}
