package runner

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWaitBlamesOnlyAStoreThatHasNotAnswered(t *testing.T) {
	errStore := errors.New("check the database")
	for name, test := range map[string]struct {
		hasAnswered bool
		left        time.Duration // when the last look begins
		isBlamed    bool
	}{
		"over before the look":   {},
		"over in a short look":   {hasAnswered: true, left: time.Millisecond},
		"over in the first look": {left: time.Millisecond, isBlamed: true},
		"over in a long look":    {hasAnswered: true, left: time.Minute, isBlamed: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				wait := Wait{Pending: "nothing has come"}
				if test.hasAnswered {
					require.NoError(t, wait.Look(t.Context(), func() error { return nil }))
				}
				ctx, cancel := context.WithTimeout(t.Context(), test.left)
				defer cancel()
				err := wait.Look(ctx, func() error {
					<-ctx.Done()
					return fmt.Errorf("%w: %w", errStore, ctx.Err())
				})
				require.ErrorIs(t, err, errStore)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				if test.isBlamed {
					require.ErrorContains(t, err, errStore.Error())
				} else {
					require.EqualError(t, err, "nothing has come: context deadline exceeded")
				}
			})
		})
	}
}
