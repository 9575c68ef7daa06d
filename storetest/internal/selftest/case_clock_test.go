package selftest

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/countersign/countersign/storetest/internal/suite"
)

// A coarseClock is the system's clock, cut to a unit.
type coarseClock time.Duration

func (c coarseClock) Now() time.Time { return time.Now().Truncate(time.Duration(c)) }

// In a bubble, the system's clock moves only when all sleep, so the test decides how fine it is.
func TestOwnTimeMustBeAsFineAsTheSystemClock(t *testing.T) {
	for _, tt := range []struct {
		system, store time.Duration
		failure       string
	}{
		{time.Microsecond, time.Second, "multiples of 1s"},
		{time.Microsecond, time.Millisecond, "multiples of 1ms"},
		{time.Microsecond, 10 * time.Microsecond, "multiples of 10µs"},
		{time.Microsecond, time.Microsecond, ""},
		{time.Millisecond, time.Millisecond, ""},
		{time.Millisecond, time.Second, "multiples of 1s"},
	} {
		for _, adapter := range []suite.Backend{onlyEvents, onlyReceipts, onlyJobs} {
			synctest.Test(t, func(t *testing.T) {
				h := narrowTo(fault{call: func(ctx context.Context, _ *broken, req any, next next) (any, error) {
					time.Sleep(tt.system)
					return next(ctx, req)
				}}, adapter)
				coarse := suite.Harness{New: func(t suite.T) suite.Opener {
					open := h.New(t)
					return func(ctx context.Context, _ suite.OpenOptions) (suite.Backend, error) {
						return open(ctx, suite.OpenOptions{Clock: coarseClock(tt.store)})
					}
				}}
				v := caseNamed(t, "events/have_the_time_of_the_store").Try(t.Context(), coarse)
				assert.Equal(t, tt.failure != "", v.Failed(), "%+v on %s: %s", tt, nameOf(adapter), v.Failures)
				assert.Contains(t, strings.Join(v.Failures, "\n"), tt.failure)
			})
		}
	}
}
