// Package repeat sends a request again while nobody knows whether it was carried out.
package repeat

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/timer"
)

// Pauses before a request is sent again.
const (
	firstPause   = 10 * time.Millisecond
	longestPause = 3 * time.Second
)

// WhileUnknown sends a request that has an identity. While its outcome is unknown, it sends the
// same request again, at most so many times and until ctx ends. Only an answer tells what became
// of the first request: a result, a refusal or a conflict. After any other error the outcome
// stays unknown. A closed store gives no answer any more, so it isn't asked again.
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

// Delay returns how long to wait after so many failures in a row: it doubles with each one.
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
