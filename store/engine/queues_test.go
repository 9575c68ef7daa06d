package engine_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// counter counts what a store asks its database.
type counter struct {
	driver.Driver
	reads, transactions atomic.Int64
	rows                atomic.Int64 // that transactions have read
}

type countedTx struct {
	driver.Tx
	rows *atomic.Int64
}

func (t countedTx) Read(ctx context.Context, reads ...*driver.Read) error {
	err := t.Tx.Read(ctx, reads...)
	for _, r := range reads {
		t.rows.Add(int64(r.Found.Len()))
	}
	return err
}

func counted() (engine.Store, *counter) {
	c := &counter{Driver: engine.DriverOf(memory.New().Store)}
	return engine.New(c, engine.Options{BusyTimeout: time.Minute}), c
}

func (c *counter) Read(ctx context.Context, reads ...*driver.Read) error {
	c.reads.Add(1)
	return c.Driver.Read(ctx, reads...)
}

func (c *counter) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	c.transactions.Add(1)
	return c.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, countedTx{tx, &c.rows}) })
}

// late says once that others were faster, when a transaction has done everything.
type late struct {
	driver.Driver
	failed bool
}

func (l *late) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return l.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		if err := body(ctx, tx); err != nil || l.failed {
			return err
		}
		l.failed = true
		return &store.BusyError{}
	})
}

// What a transaction has claimed that was rolled back is not returned.
func TestClaimsThatWereRolledBack(t *testing.T) {
	sound := memory.New()
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), sound, "send", "1", nil))
	db := engine.New(&late{Driver: engine.DriverOf(sound.Store)}, engine.Options{BusyTimeout: time.Minute})
	for _, want := range []int{0, 1} {
		claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Wait: time.Microsecond})
		require.NoError(t, err)
		assert.Len(t, claimed, want)
	}
}

// A worker without work asks at most once a second, also if there is work that is not due, or
// whose trigger is at its limit.
func TestIdleWorkerAsksOnceASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, c := counted()
		scope := countersign.DefaultScope()
		recordBacklog(t, db, "full", 2, 1)
		_, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: scope, Worker: "other", Lease: occurrence.MaxLease})
		require.NoError(t, err)
		require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "send", "1", nil))
		_, err = occurrence.NewClient(db, scope).Record(t.Context(), occurrence.Record{Trigger: "send", IdempotencyID: "2", Payload: []byte("1"), NotBefore: time.Now().Add(time.Hour)})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), occurrence.MaxLease-time.Second)
		defer cancel()
		var reads, transactions int64
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{})
		w.Handle("full", func(context.Context, occurrence.Claimed) error { return nil })
		w.Handle("send", func(context.Context, occurrence.Claimed) error {
			time.AfterFunc(time.Second, func() { reads, transactions = c.reads.Load(), c.transactions.Load() })
			return nil
		})
		require.ErrorIs(t, w.Run(ctx), context.DeadlineExceeded)
		assert.LessOrEqual(t, c.reads.Load()-reads, int64(610), "in ten minutes")
		assert.Equal(t, int64(9+1), c.transactions.Load()-transactions, "the process reports each minute, and leaves")
	})
}

// A schedule keeps the reason why its last tick was refused, until another tick is recorded.
func TestRefusedTicks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, scope := memory.New(), countersign.DefaultScope()
		for i, refused := range []bool{false, true, false} {
			schema := []string{`{"type":"integer"}`, `{"type":"string"}`}[i%2]
			_, err := db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{EventStore: scope.EventStore, Triggers: []trigger.Trigger{{ID: "t", Schema: []byte(schema)}}})
			require.NoError(t, err)
			if i == 0 {
				require.NoError(t, db.SetSchedule(t.Context(), occurrence.SetSchedule{Scope: scope, Schedule: occurrence.Schedule{ID: "s", Trigger: "t", Cron: "* * * * *", Payload: []byte("1")}}))
			}
			time.Sleep(time.Minute)
			next, err := db.TickSchedules(t.Context(), scope)
			require.NoError(t, err)
			assert.Equal(t, time.Minute, next)
			all, err := db.ListSchedules(t.Context(), scope)
			require.NoError(t, err)
			assert.Equal(t, refused, all[0].LastError != "", all[0].LastError)
		}
	})
}

func recordBacklog(t *testing.T, db engine.Store, trigger string, n, liveLeases int) {
	t.Helper()
	require.NoError(t, occurrence.Configure(t.Context(), db, occurrence.ConfigureTrigger{Trigger: trigger, LiveLeases: liveLeases}))
	all := make([]occurrence.Record, n)
	for i := range all {
		all[i] = occurrence.Record{Trigger: trigger, IdempotencyID: fmt.Sprint(i), Payload: []byte("1")}
	}
	for some := range slices.Chunk(all, 1000) {
		_, err := occurrence.NewClient(db, countersign.DefaultScope()).RecordAll(t.Context(), some...)
		require.NoError(t, err)
	}
}

// A claim does not read the backlog of a full trigger because another trigger has room, and counts
// stop at 10,000.
func TestBacklogIsNotReadToItsEnd(t *testing.T) {
	db, c := counted()
	scope := countersign.DefaultScope()
	recordBacklog(t, db, "long", 10_005, 1)
	recordBacklog(t, db, "short", 1, 50)
	c.rows.Store(0)
	claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: scope, Worker: "w", Max: 32})
	require.NoError(t, err)
	assert.Len(t, claimed, 2)
	assert.Less(t, c.rows.Load(), int64(200))

	status, err := db.ReadQueue(t.Context(), scope)
	require.NoError(t, err)
	assert.Equal(t, 10_000, status[0].Counts[occurrence.Waiting])
}

// A process that does not know a schedule's time zone says so, and leaves the tick to others.
func TestUnknownTimeZoneIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, c := counted()
		scope := countersign.DefaultScope()
		recordBacklog(t, db, "t", 0, 1)
		require.NoError(t, db.SetSchedule(t.Context(), occurrence.SetSchedule{Scope: scope, Schedule: occurrence.Schedule{ID: "s", Trigger: "t", Cron: "* * * * *", TimeZone: "UTC", Payload: []byte("1")}}))
		time.Sleep(time.Minute)
		errorAfterTick := func() string {
			_, err := db.TickSchedules(t.Context(), scope)
			require.NoError(t, err)
			all, err := db.ListSchedules(t.Context(), scope)
			require.NoError(t, err)
			return all[0].LastError
		}
		replaceZone := func(old, zone string) {
			table := engine.Tables()[slices.IndexFunc(engine.Tables(), func(t *driver.Table) bool { return t.Name == "schedules" })]
			for row, err := range engine.Rows(t.Context(), db, table) {
				require.NoError(t, err)
				row[slices.Index(row, any(old))] = zone
				put := driver.Write{Change: &driver.Change{Kind: driver.Put, Table: table}, Rows: driver.Rows{Width: len(row), Values: row}}
				require.NoError(t, c.Transact(t.Context(), func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, put) }))
			}
		}
		replaceZone("UTC", "Mars/Olympus")
		assert.Contains(t, errorAfterTick(), "time zone")
		replaceZone("Mars/Olympus", "UTC")
		assert.Empty(t, errorAfterTick(), "the tick is recorded")
	})
}
