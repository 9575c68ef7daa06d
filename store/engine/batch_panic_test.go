package engine_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A panickingDriver begins no transaction until begin is closed, and then panics between the body and the commit.
type panickingDriver struct {
	driver.Driver
	begin chan struct{}
}

func (d panickingDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	<-d.begin
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		if err := body(ctx, tx); err != nil {
			return err
		}
		panic("broken driver")
	})
}

// The requests are decided by the time of the panic. A server that recovers from it goes on, so the leader's neighbour must not
// take its decision for a commit.
func TestPanicBeforeTheCommitIsNoSuccessForTheBatch(t *testing.T) {
	for _, remote := range []bool{false, true} {
		t.Run(fmt.Sprintf("remote %v", remote), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				broken := panickingDriver{engine.DriverOf(db.Store), make(chan struct{})}
				s := engine.New(broken, engine.Options{BusyTimeout: time.Minute, Remote: remote})
				var leaderPanic any
				var neighbourErr error
				var wg sync.WaitGroup
				wg.Go(func() {
					defer func() { leaderPanic = recover() }()
					_, _ = s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "leader", Mode: durable.EventHistory})
				})
				synctest.Wait()
				wg.Go(func() {
					_, neighbourErr = s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "neighbour", Mode: durable.EventHistory})
				})
				synctest.Wait()
				require.Equal(t, 2, engine.Waiting(s))
				close(broken.begin)
				wg.Wait()

				assert.Equal(t, "broken driver", leaderPanic)
				assert.ErrorIs(t, neighbourErr, countersign.ErrUnknownOutcome)
				_, err := db.LoadOwner(t.Context(), durable.LoadOwner{Owner: "neighbour"})
				var unknown *durable.UnknownOwnerError
				assert.ErrorAs(t, err, &unknown, "nothing was committed")
			})
		})
	}
}
