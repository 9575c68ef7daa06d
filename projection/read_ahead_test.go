package projection_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestNewTxReadsEachHistoryOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const owners = 600
		meter := &lookUpMeter{Driver: engine.DriverOf(memory.New().Store), byTable: map[string]int{}}
		db := engineBackend{engine.New(meter, engine.Options{BusyTimeout: time.Minute})}
		seed(t, db, "a", owners, 3, "")
		meter.take(owners)
		apply := func(context.Context, engine.Tx, string, []durable.Record) error { return nil }
		require.NoError(t, projection.NewTx(db, "rows", apply, silently).CatchUp(t.Context()))
		each := meter.take(owners)
		assert.Equal(t, 1, each["history"])
		assert.Equal(t, 1, each["owners"])
	})
}

func TestNewTxGetsNoRecordsThatAreOutOfDate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &interrupted{Store: memory.New()}
		want := seed(t, db, "a", manyOwners, 2, "")
		db.before = func() { // all records were read by now
			erase(t, db, "a1")
			commit(t, db, "a2", 2, "")
			save := projection.SaveCheckpoint{Projection: "rows", Owner: "a3"}
			save.Checkpoint.Through = 1
			assert.NoError(t, db.SaveCheckpoint(t.Context(), save))
		}
		want["a1"], want["a2"], want["a3"] = 0, 3, 1
		got := map[string]int{}
		require.NoError(t, projection.NewTx(db, "rows", func(_ context.Context, _ store.Tx, owner string, records []durable.Record) error {
			got[owner] += len(records)
			return nil
		}, silently).CatchUp(t.Context()))
		assert.Equal(t, want, got)
	})
}
