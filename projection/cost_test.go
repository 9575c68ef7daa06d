package projection_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// counted is a user's wrapper that counts what it sees.
type counted struct {
	*memory.Store
	transactions, histories, savedEntries atomic.Int64
}

func (c *counted) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	c.transactions.Add(1)
	return c.Store.InTx(ctx, body)
}

func (c *counted) ReadHistory(ctx context.Context, req durable.ReadHistory) ([]durable.Record, error) {
	c.histories.Add(1)
	return c.Store.ReadHistory(ctx, req)
}

func (c *counted) SaveCheckpoint(ctx context.Context, req projection.SaveCheckpoint) error {
	c.savedEntries.Add(int64(len(req.Checkpoint.Entries)))
	return c.Store.SaveCheckpoint(ctx, req)
}

func TestNewTxBeginsOneTransactionForEachOwner(t *testing.T) {
	db := &counted{Store: memory.New()}
	seed(t, db, "a", 20, 1, "")
	apply := func(context.Context, *memory.Tx, string, []durable.Record) error { return nil }
	require.NoError(t, projection.NewTx(db, "rows", apply, silently).CatchUp(t.Context()))
	assert.EqualValues(t, 20, db.transactions.Load())
}

func TestProjectionBehindAWrapperGetsBatches(t *testing.T) {
	db := &counted{Store: memory.New()}
	want := seed(t, db, "a", 20, 1, "")
	adapted, err := store.Any(db, nil)
	require.NoError(t, err)
	require.NoError(t, projection.New(db, "entities", entityOf, silently).CatchUp(t.Context()))
	require.NoError(t, projection.New(adapted, "adapted", entityOf, silently).CatchUp(t.Context()))
	assert.Zero(t, db.histories.Load())
	assert.Zero(t, db.savedEntries.Load())
	assertEntities(t, db, want)
}

func TestLongHistoryIsSavedAtDoublingPositions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &counted{Store: memory.New()}
		want := seed(t, db, "a", 1, 40_000, "")
		require.NoError(t, projection.New(adapter.Of(db), "entities", entityOf, silently).CatchUp(t.Context()))
		assertEntities(t, db, want)
		assert.EqualValues(t, 10_000+20_000+40_000, db.savedEntries.Load())
	})
}

type countingDriver struct {
	driver.Driver
	transactions atomic.Int64
}

func (d *countingDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	d.transactions.Add(1)
	return d.Driver.Transact(ctx, body)
}

func TestNewWorksInPagesOnABackendFromOutside(t *testing.T) {
	type outside struct{ engine.Store }
	synctest.Test(t, func(t *testing.T) {
		d := &countingDriver{Driver: engine.DriverOf(memory.New().Store)}
		db := outside{engine.New(d, engine.Options{BusyTimeout: time.Minute})}
		want := seed(t, db, "a", 300, 1, "")
		for name, s := range map[string]projection.Backend{"entities": db, "forwarded": store.Wrap(db)} {
			d.transactions.Store(0)
			require.NoError(t, projection.New(s, name, entityOf, silently).CatchUp(t.Context()))
			assert.Less(t, d.transactions.Load(), int64(15), name)
		}
		assertEntities(t, db, want)
	})
}
