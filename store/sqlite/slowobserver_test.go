package sqlite_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

// The transaction of a handler holds up the renewal of the lease. So its time ends before the lease
// does, and the next event of another source is handled.
func TestSlowTransactionalHandlerFailsBeforeItsLeaseEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, err := sqlite.Open(t.Context(), migratedFile(t), nil)
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})
		_, err = db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "noted", Schema: []byte("true")}}})
		require.NoError(t, err)
		_, err = db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{
			{Type: "noted", Source: "slow", Content: []byte("1")}, {Type: "noted", Source: "quick", Content: []byte("1")},
		}})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		o, err := eventlog.NewTxObserver(db, func(ctx context.Context, _ *sqlite.Tx, d eventlog.Delivery) error {
			if d.Source == "quick" {
				cancel()
				return nil
			}
			<-ctx.Done()
			return ctx.Err()
		}, eventlog.ObserverOptions{Name: "reader", Sequence: log, Lease: 400 * time.Millisecond})
		require.NoError(t, err)
		require.ErrorIs(t, o.Run(ctx), context.Canceled, "the slow event has held up the other one")
	})
}
