package pull_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/pull"
	"github.com/countersign/countersign/internal/runner"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestUnsafeSettingIsRefusedAtTheStartAndPausesLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unsafe := &countersign.MalformedError{Field: "queue's Loss", Reason: "is on"}
		var answer error
		settings := pull.Settings[int]{Read: func(context.Context) (int, error) { return 7, answer }}
		getAfter := func(err error) error {
			answer = err
			time.Sleep(time.Minute)
			_, err = settings.Get(t.Context())
			return err
		}
		require.ErrorIs(t, getAfter(unsafe), countersign.ErrMalformed)
		require.NoError(t, getAfter(nil))

		for _, answer := range []error{unsafe, errors.New("an outage does not end the pause")} {
			err := getAfter(answer)
			require.ErrorContains(t, err, "queue's Loss")
			assert.False(t, runner.IsFinal(err))
		}
		assert.Equal(t, 7, *settings.Cached(), "deliveries in flight still need the settings")
		assert.NoError(t, getAfter(nil))
		assert.ErrorIs(t, getAfter(countersign.ErrClosed), countersign.ErrClosed)
	})
}
