package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// observe creates a table, and runs its observer until stop is called or the test ends.
func (b bank) observe(m model, inPages bool) (stop func()) {
	b.createTable(m)
	insert := func(ctx context.Context, tx store.Tx, d eventlog.Delivery) error {
		return b.insert(ctx, tx, m, int(d.Number))
	}
	options := eventlog.ObserverOptions{Name: string(m), Sequence: accounts}
	observer, err := eventlog.NewTxObserver(b.db, insert, options)
	if inPages {
		observer, err = eventlog.NewTxPageObserver(b.db, func(ctx context.Context, tx store.Tx, page []eventlog.Delivery) error {
			for _, d := range page {
				if err := insert(ctx, tx, d); err != nil {
					return err
				}
			}
			return nil
		}, options)
	}
	require.NoError(b, err)
	stop = runInBackground(b.Context(), observer)
	b.Cleanup(stop)
	return stop
}

// startTraffic appends 20 events in the background.
func (b bank) startTraffic() (wait func()) {
	var customers sync.WaitGroup
	customers.Go(func() {
		for i := range 10 {
			transfer := []eventlog.Event{moved("ann", -1), moved(fmt.Sprint("shop-", i), 1)}
			_, err := eventlog.NewClient(b.db, accounts).AppendMany(b.Context(), transfer)
			assert.NoError(b, err)
			time.Sleep(10 * time.Millisecond)
		}
	})
	b.Cleanup(customers.Wait)
	return customers.Wait
}

// assertCatchesUp checks that after WaitCaughtUp, a table has every earlier event, and no event twice.
func (b bank) assertCatchesUp(m model) {
	b.Helper()
	tail, err := b.db.ReadTail(b.Context(), eventlog.ReadTail{Sequence: accounts})
	require.NoError(b, err)
	ctx, cancel := context.WithTimeout(b.Context(), 5*time.Minute)
	defer cancel()
	require.NoError(b, eventlog.WaitCaughtUp(ctx, b.db, m.key()))
	numbers := b.readTable(m)
	slices.Sort(numbers)
	require.GreaterOrEqual(b, len(numbers), int(tail.Next))
	for i, number := range numbers {
		require.Equal(b, i, number, "in %v", numbers)
	}
}

func TestRebuildUnderANewNameDuringTraffic(t *testing.T) {
	onEachBackend(t, func(b bank) {
		const first, second model = "balances", "balances_2"
		stopFirst := b.observe(first, false)
		b.startTraffic()()
		awaitTraffic := b.startTraffic()
		b.observe(second, true)
		b.assertCatchesUp(second)
		b.assertCatchesUp(first)
		stopFirst()
		require.NoError(b, b.db.DropObserver(b.Context(), eventlog.DropObserver{Key: first.key()}))
		awaitTraffic()
		b.assertCatchesUp(second)
	})
}

func TestRebuildInPlaceDuringTraffic(t *testing.T) {
	onEachBackend(t, func(b bank) {
		for i, m := range []model{"one_by_one", "in_pages"} {
			stop := b.observe(m, i == 1)
			b.startTraffic()()
			b.assertCatchesUp(m)
			awaitTraffic := b.startTraffic()
			for range 2 { // the second rebuild interrupts the first
				require.NoError(b, b.db.InTx(b.Context(), func(ctx context.Context, tx store.Tx) error {
					if err := b.empty(ctx, tx, m); err != nil {
						return err
					}
					time.Sleep(30 * time.Millisecond) // lets events arrive between the two steps
					_, err := tx.ReplayObserver(ctx, eventlog.ReplayObserver{Key: m.key()})
					return err
				}))
			}
			b.assertCatchesUp(m)
			awaitTraffic()
			b.assertCatchesUp(m)
			stop()
		}
	})
}

// On Postgres, an ignored error makes the statement of the next event fail.
func TestIgnoredErrorStopsOnlyItsOwnAccount(t *testing.T) {
	db, err := store.Any(postgrestest.New(t, "").Open(), nil)
	require.NoError(t, err)
	_, err = db.RegisterEventTypes(t.Context(), eventTypes)
	require.NoError(t, err)
	_, err = eventlog.NewClient(db, accounts).AppendMany(t.Context(), []eventlog.Event{moved("ann", 1), moved("bob", 1), moved("cy", 1)})
	require.NoError(t, err)
	const m model = "balances"
	b := bank{t, db}
	b.createTable(m)
	observer, err := eventlog.NewTxPageObserver(db, func(ctx context.Context, tx store.Tx, page []eventlog.Delivery) error {
		for _, d := range page {
			if err := b.insert(ctx, tx, m, int(d.Number)); err != nil {
				return err
			}
			if d.Source == "bob" {
				_, _ = tx.(*postgres.Tx).PGX.Exec(ctx, "SELECT 1/0")
			}
		}
		return nil
	}, eventlog.ObserverOptions{Name: string(m), Sequence: accounts})
	require.NoError(t, err)
	require.NoError(t, observer.CatchUp(t.Context()))
	assert.ElementsMatch(t, []int{0, 2}, b.readTable(m))
	failed, err := db.ReadPartitions(t.Context(), eventlog.ReadPartitions{Key: m.key()})
	require.NoError(t, err)
	require.Len(t, failed, 1)
	assert.Equal(t, "bob", failed[0].Source)
}
