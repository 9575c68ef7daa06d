package projection_test

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// manyOwners are enough for a page to take its heads from the feed, and fit into the first page.
const manyOwners = 24

// A lookUpMeter counts the look-ups in each table.
type lookUpMeter struct {
	driver.Driver
	mu      sync.Mutex
	byTable map[string]int
}

func (m *lookUpMeter) count(reads []*driver.Read) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range reads {
		m.byTable[r.Table.Name] += r.LookUps.Len()
	}
}

// take returns the look-ups for each of so many owners, rounded down, and begins anew.
func (m *lookUpMeter) take(owners int) map[string]int {
	m.mu.Lock()
	defer m.mu.Unlock()
	each := map[string]int{}
	for table, n := range m.byTable {
		if n >= owners {
			each[table] = n / owners
		}
	}
	clear(m.byTable)
	return each
}

func (m *lookUpMeter) Read(ctx context.Context, reads ...*driver.Read) error {
	m.count(reads)
	return m.Driver.Read(ctx, reads...)
}

func (m *lookUpMeter) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return m.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, meteredTx{tx, m}) })
}

type meteredTx struct {
	driver.Tx
	meter *lookUpMeter
}

func (tx meteredTx) Read(ctx context.Context, reads ...*driver.Read) error {
	tx.meter.count(reads)
	return tx.Tx.Read(ctx, reads...)
}

type engineBackend struct{ engine.Store }

func (b engineBackend) InTx(ctx context.Context, body func(context.Context, engine.Tx) error) error {
	return engine.InTx(ctx, b.Store, body)
}

func TestPageMakesAtMostThreeLookUpsForEachOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const owners = 300
		meter := &lookUpMeter{Driver: engine.DriverOf(memory.New().Store), byTable: map[string]int{}}
		db := engineBackend{engine.New(meter, engine.Options{BusyTimeout: time.Minute})}
		apply := func(context.Context, engine.Tx, []projection.News) error { return nil }
		for position, checkpoints := range []int{1, 2} { // a checkpoint that exists is also locked
			for n := range owners {
				commit(t, db, fmt.Sprint("a", n), position, "")
			}
			for _, p := range []*projection.Projection{
				projection.NewTxPages(db, "rows", apply, silently), projection.New(db, "entities", entityOf, silently),
			} {
				meter.take(owners)
				require.NoError(t, p.CatchUp(t.Context()))
				assert.Equal(t, map[string]int{"checkpoints": checkpoints, "history": 1}, meter.take(owners))
			}
		}
	})
}

// staleFeed runs something after the first read of the feed, whose heads are then out of date.
type staleFeed struct {
	*memory.Store
	after func()
}

func (s *staleFeed) ReadEvents(ctx context.Context, req eventlog.ReadEvents) (eventlog.Page, error) {
	page, err := s.Store.ReadEvents(ctx, req)
	if after := s.after; after != nil && req.Sequence == projection.Feed() {
		s.after = nil
		after()
	}
	return page, err
}

func TestCommitAfterTheReadOfTheFeedIsAppliedLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &staleFeed{Store: memory.New()}
		want := seed(t, db, "a", manyOwners, 1, "")
		db.after = func() { commit(t, db, "a0", 1, "") }
		rows := newRows(t, db, nil)
		require.NoError(t, rows.CatchUp(t.Context()))
		require.NoError(t, rows.CatchUp(t.Context()))
		want["a0"]++
		assert.Equal(t, want, countRows(t, db))
	})
}

func TestPageOfManyOwnersLeavesSplitCheckpointsToDeliveries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		want := seed(t, db, "a", manyOwners, 1, "")
		maps.Copy(want, seed(t, db, "large", 1, 2, string(make([]byte, 9<<10))))
		p := projection.New(db, "entities", entityOf, silently)
		for range 4 { // from the second round on, the pages are ahead of the whole checkpoint
			require.NoError(t, p.CatchUp(t.Context()))
			assertEntities(t, db, want)
			split := projection.ReadProgress{Projection: "entities", Owner: "large0", SkipPages: true}
			progress, err := db.ReadProgress(t.Context(), split)
			require.NoError(t, err)
			assert.True(t, progress.Paged)
			for owner := range want {
				commit(t, db, owner, want[owner], "")
				want[owner]++
			}
		}
		records := 0
		require.NoError(t, projection.NewTxPages(db, "entities", func(_ context.Context, _ *memory.Tx, page []projection.News) error {
			for _, news := range page {
				records += len(news.Records)
			}
			return nil
		}, silently).CatchUp(t.Context()))
		assert.Equal(t, len(want), records, "a page goes on from the pages, not from the whole checkpoint")
	})
}
