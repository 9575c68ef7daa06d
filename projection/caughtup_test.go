package projection_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func waitBriefly(t *testing.T, p *projection.Projection) error {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	return p.WaitCaughtUp(ctx)
}

func TestWaitCaughtUpCoversCommitsAndErasures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		o := projection.Options{IDPrefix: "a"}
		all := []*projection.Projection{
			projection.New(db, "entities", entityOf, o),
			projection.NewTx(db, "rows", func(context.Context, *memory.Tx, string, []durable.Record) error { return nil }, o),
			projection.NewTxPages(db, "pages", func(_ context.Context, _ *memory.Tx, page []projection.News) error {
				assert.False(t, hasOwner(page, "b"))
				return nil
			}, o),
			projection.NewLatest(db, "latest", func(context.Context, durable.LatestValue) error { return nil }, o),
		}
		require.NoError(t, waitBriefly(t, all[0]), "nothing was committed")
		commit(t, db, "b", 0, "")
		assert.ErrorContains(t, waitBriefly(t, all[0]), "no process has run it")
		for _, change := range []func(){func() { commit(t, db, "a", 0, "") }, func() { erase(t, db, "a") }} {
			change()
			for _, p := range all {
				require.ErrorIs(t, waitBriefly(t, p), context.DeadlineExceeded)
				require.NoError(t, p.CatchUp(t.Context()))
				require.NoError(t, waitBriefly(t, p))
			}
		}
	})
}

// moveCursor moves the cursor as a runner does that finds nothing at the owners' old numbers.
func moveCursor(t *testing.T, db eventlog.Observers, next uint64) {
	state, err := db.ClaimObserver(t.Context(), eventlog.ClaimObserver{Key: projection.Key("entities"), Holder: "test"})
	require.NoError(t, err)
	_, err = db.SaveObserver(t.Context(), eventlog.SaveObserver{Key: state.Key, Fence: state.Fence, Next: next, Release: true})
	require.NoError(t, err)
}

func TestWaitCaughtUpWaitsForAnOwnerThatHasMovedBeyondTheCursor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "a", 0, "")
		p := projection.New(db, "entities", entityOf, projection.Options{IDPrefix: "a"})
		done := make(chan error, 1)
		go func() { done <- p.WaitCaughtUp(t.Context()) }()
		synctest.Wait()
		commit(t, db, "a", 1, "")
		commit(t, db, "not selected", 0, "")
		moveCursor(t, db, 1)
		time.Sleep(time.Minute)
		require.Empty(t, done)

		require.NoError(t, p.CatchUp(t.Context()))
		commit(t, db, "a", 2, "") // does not prolong the wait
		assert.NoError(t, <-done)
	})
}

// shortFeedPages returns one event for each read.
type shortFeedPages struct{ *memory.Store }

func (s shortFeedPages) ReadEvents(ctx context.Context, req eventlog.ReadEvents) (eventlog.Page, error) {
	req.Limit = 1
	return s.Store.ReadEvents(ctx, req)
}

func TestWaitCaughtUpFindsAnOvertakingOwnerOnALaterPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "a", 0, "")
		p := projection.New(db, "entities", entityOf, projection.Options{IDPrefix: "a"})
		waiting := projection.New(shortFeedPages{db}, "entities", entityOf, projection.Options{IDPrefix: "a"})
		done := make(chan error, 1)
		go func() { done <- waiting.WaitCaughtUp(t.Context()) }()
		synctest.Wait()
		seed(t, db, "not selected", 3, 1, "")
		_, err := db.ReadEvents(t.Context(), eventlog.ReadEvents{Sequence: projection.Feed()}) // numbers these owners
		require.NoError(t, err)
		commit(t, db, "a", 1, "")
		moveCursor(t, db, 1)
		time.Sleep(time.Minute)
		require.Empty(t, done)

		require.NoError(t, p.CatchUp(t.Context()))
		assert.NoError(t, <-done)
	})
}

func TestWaitReturnsTheErrorOfItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := projection.Wait(ctx, memory.New(), "entities", "a", 1)
		assert.Equal(t, context.DeadlineExceeded, err, "programs compare it with ==")
	})
}

func TestWaitCaughtUpNamesAFailingOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		want := seed(t, db, "a", 3, 1, "")
		broken, repair := context.WithCancel(t.Context())
		defer repair()
		runInBackground(t, newRows(t, db, func(_ context.Context, page []projection.News) error {
			if hasOwner(page, "a1") && broken.Err() == nil {
				return errors.New("no such currency")
			}
			return nil
		}))
		elsewhere := newRows(t, db, nil)
		err := waitBriefly(t, elsewhere)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorContains(t, err, `owner "a1" is being retried: no such currency`)
		stopped := &projection.StoppedError{Projection: "rows", Owner: "a1", Reason: "no such currency"}
		assert.Equal(t, stopped, elsewhere.WaitCaughtUp(t.Context()))

		repair()
		_, err = db.RetryPartition(t.Context(), eventlog.RetryPartition{Key: projection.Key("rows"), Source: "a1", Operator: "ann"})
		require.NoError(t, err)
		require.NoError(t, elsewhere.WaitCaughtUp(t.Context()))
		assert.Equal(t, want, countRows(t, db))
	})
}

func TestWaitCaughtUpEndsOnAClosedStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		require.NoError(t, db.Close())
		assert.ErrorIs(t, waitBriefly(t, projection.New(db, "entities", entityOf, silently)), countersign.ErrClosed)
	})
}

// A read-only process can't number the owners that have moved, and under traffic there always are some.
func TestWaitCaughtUpNeedsNoWrites(t *testing.T) {
	path := sqlitetemplate.NewFile(t)
	db, err := sqlite.Open(t.Context(), path, nil)
	require.NoError(t, err)
	defer db.Close()
	readOnly, err := sqlite.OpenReadOnly(t.Context(), path, nil)
	require.NoError(t, err)
	defer readOnly.Close()
	o := projection.Options{IDPrefix: "a"}
	waiting := projection.New(readOnly, "entities", entityOf, o)

	commit(t, db, "a", 0, "")
	briefly, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	require.ErrorIs(t, waiting.WaitCaughtUp(briefly), context.DeadlineExceeded)

	require.NoError(t, projection.New(db, "entities", entityOf, o).CatchUp(t.Context()))
	commit(t, db, "not selected", 0, "")
	patiently, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, waiting.WaitCaughtUp(patiently))
}
