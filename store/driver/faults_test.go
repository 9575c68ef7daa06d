package driver_test

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign/store/driver"
	"github.com/stretchr/testify/assert"
)

// oneTx is a driver that gives each body the same transaction.
type oneTx struct {
	driver.Driver
	tx driver.Tx
}

func (d oneTx) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return body(ctx, d.tx)
}

// countingGuesser commits every guess. It can't rehearse: storetest.RunDriver tests drivers that can.
type countingGuesser struct {
	driver.Tx
	commits int
}

func (g *countingGuesser) Guess(context.Context, []driver.Same, ...driver.Write) (bool, error) {
	g.commits++
	return true, nil
}

func TestFaultsReachGuesses(t *testing.T) {
	fault := errors.New("fault")
	for name, tt := range map[string]struct {
		refused, lost, want error
		commits             int
	}{
		"no fault": {commits: 1},
		"refused":  {refused: fault, want: fault},
		"lost":     {lost: fault, want: &driver.UnknownOutcomeError{Err: fault}, commits: 1},
	} {
		t.Run(name, func(t *testing.T) {
			guesser := &countingGuesser{}
			faults := driver.Faults(func(bool) (error, error) { return tt.refused, tt.lost })
			err := faults.Wrap(oneTx{tx: guesser}).Transact(t.Context(), func(ctx context.Context, tx driver.Tx) error {
				_, err := tx.(driver.Guesser).Guess(ctx, nil)
				return err
			})
			assert.Equal(t, tt.want, err)
			assert.Equal(t, tt.commits, guesser.commits)
		})
	}
}
