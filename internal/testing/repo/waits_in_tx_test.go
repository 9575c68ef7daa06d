package repo_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWaitInsideATransactionSaysToWaitAfterTheCommit(t *testing.T) {
	log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "acme"})
	ref := flow.Define[string, string]("checkout", flow.Options{}).Ref("order")
	refused := map[string]func(context.Context, store.Backend) error{
		"flow": func(ctx context.Context, db store.Backend) error { return errOf(ref.Wait(ctx, db)) },
		"events": func(ctx context.Context, db store.Backend) error {
			return db.AwaitEvents(ctx, eventlog.AwaitEvents{Sequence: log})
		},
	}
	db := countersigntest.Memory(t).Open()
	require.NoError(t, db.Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
		for name, wait := range refused {
			for _, handle := range []store.Backend{tx, db} {
				err := wait(ctx, handle)
				require.ErrorIs(t, err, store.ErrNestedTransaction, name)
				assert.ErrorIs(t, err, countersign.ErrRefused, name)
				assert.ErrorContains(t, err, "wait after the commit", name)
				assert.NotContains(t, err.Error(), "pass the tx", name)
			}
		}

		short, cancel := context.WithTimeout(ctx, time.Millisecond)
		defer cancel()
		<-short.Done()
		err := projection.Wait(short, tx, "totals", "ann", 1) // only reads, so nothing refuses it
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorContains(t, err, "wait after the commit")
		return nil
	}))
}
