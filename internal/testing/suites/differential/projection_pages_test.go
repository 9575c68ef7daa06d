package differential

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func newPagedRows(t *testing.T, db *store.Database) *projection.Projection {
	require.NoError(t, errorOf(peer.Worker{DB: db}.Do(t.Context(), peer.Prepare)))
	return projection.NewTxPages(db, "rows", func(ctx context.Context, tx store.Tx, page []projection.News) error {
		for _, news := range page {
			if err := peer.WriteRows(ctx, tx, news.Owner, news.Records); err != nil {
				return err
			}
		}
		return nil
	}, projection.Options{})
}

// countPagedRows returns the number of rows of each owner, and checks that they are in order and there only once.
func countPagedRows(t *testing.T, db *store.Database) map[string]int {
	rows := map[string]int{}
	for e, err := range eventlog.Events(t.Context(), db, eventlog.ReadEvents{Sequence: peer.ProjectedRows}) {
		require.NoError(t, err)
		if string(e.Content) == `{"position":0}` {
			delete(rows, e.Source)
			continue
		}
		rows[e.Source]++
		require.Equal(t, fmt.Sprintf(`{"position":%d}`, rows[e.Source]), string(e.Content), e.Source)
	}
	return rows
}

func TestProjectionsAreRebuiltUnderTraffic(t *testing.T) {
	const accounts, deposits = 20, 5
	account := func(n int) string { return fmt.Sprint("account-", n%accounts) }
	onEachBackendOfAny(t, func(t *testing.T, db *store.Database) {
		ctx, stop := context.WithTimeout(t.Context(), 5*time.Minute)
		var runners, traffic sync.WaitGroup
		defer runners.Wait()
		defer traffic.Wait()
		defer stop()
		want := map[string]int{}
		for n := range accounts {
			require.NoError(t, errorOf(bookSavings(ctx, db, account(n), "first", slices.Repeat([]any{deposited{1}}, deposits)...)))
			want[account(n)] = deposits
		}
		rows := newPagedRows(t, db)
		entities := projection.New(db, "entities", peer.EntityOf, projection.Options{})
		busy, calm := context.WithCancel(ctx)
		defer calm()
		traffic.Go(func() {
			for n := 0; busy.Err() == nil; n++ {
				assert.NoError(t, errorOf(bookSavings(ctx, db, account(n), fmt.Sprint(n), deposited{1})))
				want[account(n)]++
				time.Sleep(time.Millisecond)
			}
		})
		runners.Go(func() { _ = rows.Run(ctx) })
		runners.Go(func() { _ = entities.Run(ctx) })

		require.NoError(t, rows.WaitCaughtUp(ctx))
		got := countPagedRows(t, db)
		for n := range accounts {
			assert.GreaterOrEqual(t, got[account(n)], deposits)
		}

		calm()
		traffic.Wait()
		require.NoError(t, errorOf(db.EraseOwner(ctx, durable.EndOwner{Owner: account(0), Operator: "ann"})))
		delete(want, account(0))
		require.NoError(t, rows.WaitCaughtUp(ctx))
		assert.Equal(t, want, countPagedRows(t, db))
		require.NoError(t, entities.WaitCaughtUp(ctx))
		for report, err := range entities.ReconcileAll(ctx) {
			require.NoError(t, err)
			assert.Equal(t, proof.Healthy, report.Health, report.Owner)
		}
	})
}

// The histories together are larger than one read, which each driver cuts in its own way.
func TestProjectionPagesOfLargeRecords(t *testing.T) {
	onEachBackendOfAny(t, func(t *testing.T, db *store.Database) {
		large := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: make([]byte, 1200<<10)}
		want := map[string]int{}
		for n := range 5 {
			c := durable.Commit{Owner: fmt.Sprint(n), Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(large, large)}
			require.NoError(t, errorOf(db.CommitOwner(t.Context(), c)))
			want[c.Owner] = 2
		}
		require.NoError(t, newPagedRows(t, db).CatchUp(t.Context()))
		assert.Equal(t, want, countPagedRows(t, db))
		require.NoError(t, projection.New(db, "entities", peer.EntityOf, projection.Options{}).CatchUp(t.Context()))
		for owner, records := range want {
			got, err := projection.Read(t.Context(), db, "entities", owner)
			require.NoError(t, err)
			assert.Len(t, got.Entries, records)
		}
	})
}

// The feed can't number an owner that a transaction has locked, although its earlier commit counts.
func TestWaitCaughtUpWaitsForALockedOwner(t *testing.T) {
	ctx := t.Context()
	db := openAny(t, "postgres")
	rows := newPagedRows(t, db)
	require.NoError(t, errorOf(bookSavings(ctx, db, "account-1", "1", deposited{1})))
	require.NoError(t, db.InTx(ctx, func(inTx context.Context, tx store.Tx) error {
		require.NoError(t, errorOf(bookSavings(inTx, tx, "account-1", "2", deposited{1})))
		require.NoError(t, rows.CatchUp(ctx))
		brief, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		defer cancel()
		assert.ErrorIs(t, rows.WaitCaughtUp(brief), context.DeadlineExceeded)
		return nil
	}))
}
