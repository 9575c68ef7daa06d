package runner_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/stretchr/testify/assert"
)

func TestRetryEndsWithAnAnswer(t *testing.T) {
	for _, answer := range []error{nil, countersign.ErrRefused, countersign.ErrClosed} {
		synctest.Test(t, func(t *testing.T) {
			results := []error{errSilent, countersign.ErrRetryable, countersign.ErrUnknownOutcome, answer}
			attempts := 0
			err := runner.Retry{}.Do(t.Context(), func(context.Context) error {
				attempts++
				return results[attempts-1]
			})
			assert.Equal(t, answer, err)
			assert.Equal(t, len(results), attempts)
		})
	}
}

func TestRetryWhenItsContextEnds(t *testing.T) {
	const end = 25 * ms
	detached := runner.Retry{AttemptTimeout: time.Second}
	patient := runner.Retry{AttemptTimeout: time.Second, FinishPause: true}
	for name, c := range map[string]struct {
		retry    runner.Retry
		hangs    bool
		attempts int
		takes    time.Duration
	}{
		"pause is cut":                 {attempts: 2, takes: end},
		"attempt is cut":               {hangs: true, attempts: 1, takes: end},
		"attempt has its own limit":    {retry: detached, hangs: true, attempts: 1, takes: time.Second},
		"last attempt at once":         {retry: detached, attempts: 3, takes: end},
		"last attempt after the pause": {retry: patient, attempts: 3, takes: 40 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), end)
			defer cancel()
			began := time.Now()
			attempts := 0
			err := c.retry.Do(ctx, func(ctx context.Context) error {
				attempts++
				assert.NoError(t, ctx.Err(), name)
				if c.hangs {
					<-ctx.Done()
				}
				return errSilent
			})
			assert.Equal(t, errSilent, err, name)
			assert.Equal(t, c.attempts, attempts, name)
			assert.Equal(t, c.takes, time.Since(began), name)
		})
	}
}
