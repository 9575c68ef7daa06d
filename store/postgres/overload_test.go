package postgres_test

import (
	"context"
	"database/sql"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A transactor is one of the ways to begin a transaction that needs a slot.
type transactor struct {
	slots   int
	inTx    func(ctx context.Context, body func()) error
	waiting func() int
}

// Package group tests the rules of the queue. This test shows that each kind of transaction waits there, in its lane.
func TestEveryKindOfTransactionWaitsInTheQueue(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	openPool := func(t *testing.T, connections int) *postgres.Store {
		options := &postgres.Options{BusyTimeout: time.Minute}
		s, err := postgres.Open(t.Context(), setting(dsn, "pool_max_conns", fmt.Sprint(connections)), options)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, s.Close()) })
		return s
	}
	onPool := func(t *testing.T, connections int) transactor {
		s := openPool(t, connections)
		inTx := func(ctx context.Context, body func()) error {
			return s.InTx(ctx, func(context.Context, *postgres.Tx) error { body(); return nil })
		}
		return transactor{connections, inTx, s.WaitingForSlots}
	}
	onHandle := func(t *testing.T, s *postgres.Store, handle *sql.DB) transactor {
		t.Cleanup(func() { assert.NoError(t, handle.Close()) })
		inTx := func(ctx context.Context, body func()) error {
			return s.OnSQL(handle).InTx(ctx, func(context.Context, *postgres.SQLTx) error { body(); return nil })
		}
		return transactor{2, inTx, s.OnSQL(handle).WaitingForSlots}
	}
	t.Run("pool", func(t *testing.T) { checkOrderUnderOverload(t, onPool(t, 3)) })
	t.Run("pool of one", func(t *testing.T) { checkOrderUnderOverload(t, onPool(t, 1)) })
	t.Run("our handle", func(t *testing.T) {
		s := openPool(t, 3)
		checkOrderUnderOverload(t, onHandle(t, s, postgres.OpenDB(s.Pool())))
	})
	t.Run("pgx's handle on the pool", func(t *testing.T) {
		s := openPool(t, 3)
		checkOrderUnderOverload(t, onHandle(t, s, stdlib.OpenDBFromPool(s.Pool())))
	})
	t.Run("handle with a limit", func(t *testing.T) {
		handle, err := sql.Open("pgx", dsn)
		require.NoError(t, err)
		handle.SetMaxOpenConns(3)
		checkOrderUnderOverload(t, onHandle(t, openPool(t, 3), handle))
	})
}

// checkOrderUnderOverload lets jobs hold all slots, while another job and three requests wait. The oldest request
// gives up. One slot is then freed, and must go to the newest request.
func checkOrderUnderOverload(t *testing.T, db transactor) {
	ofJob := handlertx.WithCaller(t.Context(), func(c *handlertx.Caller) { c.IsLeased = true })
	var callers sync.WaitGroup
	defer callers.Wait()
	mayEnd := make(chan struct{})
	defer close(mayEnd)
	begun := make(chan string, db.slots+4)
	begin := func(ctx context.Context, name string) {
		callers.Go(func() {
			err := db.inTx(ctx, func() {
				begun <- name
				<-mayEnd
			})
			assert.ErrorIs(t, err, ctx.Err())
		})
	}
	awaitWaiting := func(count int) {
		require.Eventually(t, func() bool { return db.waiting() == count }, time.Minute, time.Millisecond)
	}
	for range db.slots {
		begin(ofJob, "running job")
		<-begun
	}
	time.Sleep(50 * time.Millisecond) // a lane can't save up more than this uses, so the jobs have had their share

	impatient, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	begin(ofJob, "waiting job")
	awaitWaiting(1)
	begin(impatient, "oldest request")
	awaitWaiting(2)
	begin(t.Context(), "older request")
	awaitWaiting(3)
	begin(t.Context(), "newest request")
	awaitWaiting(4)
	giveUp()
	awaitWaiting(3)

	mayEnd <- struct{}{}
	assert.Equal(t, "newest request", <-begun)
}
