package postgres_test

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var jobs = countersign.DefaultScope()

// recordJobs records the jobs "0", "1" and so on.
func recordJobs(t *testing.T, s *postgres.Store, n, liveLeases int) {
	t.Helper()
	require.NoError(t, occurrence.Configure(t.Context(), s, occurrence.ConfigureTrigger{Trigger: "send", LiveLeases: liveLeases}))
	for i := range n {
		require.NoError(t, occurrence.RecordFollowUp(t.Context(), s, "send", fmt.Sprint(i), i))
	}
}

func claimJobs(t testing.TB, q occurrence.Queue, most int, wait time.Duration) []occurrence.Claimed {
	t.Helper()
	claimed, err := q.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: jobs, Worker: "w", Max: most, Wait: wait})
	require.NoError(t, err)
	return claimed
}

// A worker hangs in the transaction that completes its job. After its lease, the next jobs run.
func TestLockedJobHoldsUpNobody(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := wired(t, &wire{}, "cache_statement", nil)
	recordJobs(t, s, 2, 1)
	first := claimJobs(t, s, 1, 0)[0]
	_, err := s.ExpireWorker(t.Context(), occurrence.ExpireWorker{Scope: jobs, Worker: "w"})
	require.NoError(t, err)
	tx, err := s.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer tx.Rollback(t.Context())
	require.NoError(t, first.Complete(t.Context(), s.Tx(tx)))

	next := claimJobs(t, s, 1, patience)
	require.Len(t, next, 1)
	assert.Equal(t, "1", next[0].IdempotencyID)
}

// While a transaction has locked many jobs, a claim finds the next one in a few rounds.
func TestClaimPassesOverLockedBacklog(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := wired(t, &wire{}, "cache_statement", nil)
	recordJobs(t, s, 150, 1)
	tx, err := s.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer tx.Rollback(t.Context())
	_, err = tx.Exec(t.Context(), "SELECT FROM countersign.occurrences ORDER BY number LIMIT 140 FOR UPDATE")
	require.NoError(t, err)
	rounds := 0
	claimed := claimJobs(t, hooked(s, func() { rounds++ }), 1, 0)
	require.Len(t, claimed, 1)
	assert.Equal(t, "140", claimed[0].IdempotencyID)
	assert.Less(t, rounds, 10)
}

// hookedDriver calls a function after each write and each DeleteAll of a transaction.
type hookedDriver struct {
	driver.Driver
	hook func()
}

type hookedTx struct {
	driver.Tx
	hook func()
}

func hooked(s *postgres.Store, hook func()) engine.Store {
	return engine.New(hookedDriver{engine.DriverOf(s.Store), hook}, engine.Options{BusyTimeout: patience})
}

func (d hookedDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, hookedTx{tx, d.hook}) })
}

func (t hookedTx) Write(ctx context.Context, writes ...driver.Write) error {
	defer t.hook()
	return t.Tx.Write(ctx, writes...)
}

func (t hookedTx) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	defer t.hook()
	return t.Tx.DeleteAll(ctx, table, key...)
}

// The server ends the transaction of a process that is frozen while it claims.
func TestFrozenClaimReleasesItsTrigger(t *testing.T) {
	s := wired(t, &wire{}, "cache_statement", nil)
	recordJobs(t, s, 1, 1)
	restore := sync.OnceFunc(postgres.AnswerIn(300 * time.Millisecond))
	defer restore()
	var first, second []occurrence.Claimed
	hasFrozen := false
	frozen := hooked(s, func() {
		if !hasFrozen {
			hasFrozen = true
			restore() // only the frozen transaction has the short timeout
			second = claimJobs(t, s, 1, patience)
		}
	})
	backendtest.Await(t, "a claim that gets to its write", func() bool { // a pause of the machine ends it earlier
		first, _ = frozen.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: jobs, Worker: "frozen"})
		return hasFrozen
	})
	assert.Empty(t, first)
	assert.Len(t, second, 1)
}

// A job that is recorded while its namespace is dropped stays or is deleted, together with its id.
// An id without its job would answer AlreadyRecorded for a job that never runs.
func TestDropLeavesNoIDWithoutItsJob(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := wired(t, &wire{}, "cache_statement", nil)
	recordJobs(t, s, 0, 1)
	ns := countersign.Namespace{EventStore: jobs.EventStore, Name: "eu"}
	client := occurrence.NewClient(s, ns.Scope())
	record := func(i int) occurrence.Recorded {
		res, err := client.Record(t.Context(), occurrence.Record{Trigger: "send", IdempotencyID: fmt.Sprint(i), Payload: []byte("1")})
		require.NoError(t, err)
		return res
	}
	last := 0
	record(last)
	_, err := hooked(s, func() { last++; record(last) }).DropNamespace(t.Context(), ns)
	require.NoError(t, err)
	for i := range last + 1 {
		_, err := client.Read(t.Context(), "send", fmt.Sprint(i))
		assert.Equal(t, err == nil, record(i).AlreadyRecorded, "job %d: %v", i, err)
	}
	page, err := s.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: ns.Scope()})
	require.NoError(t, err)
	assert.Len(t, page.Occurrences, last+1)
}

// With nested loops, the usual UPDATE … WHERE id IN (SELECT … LIMIT n) changes more than n rows.
func TestClaimKeepsItsLimitWithAnyPlan(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := migratedDatabase(t, serverDSN(t))
	for _, method := range []string{"hashjoin", "mergejoin", "hashagg", "material", "sort", "bitmapscan"} {
		dsn = setting(dsn, "enable_"+method, "off")
	}
	s, err := open(t.Context(), setting(dsn, "jit", "off"))
	require.NoError(t, err)
	defer s.Close()
	recordJobs(t, s, 20, 20)
	require.NoError(t, adminExec(dsn, "ANALYSE countersign.occurrences"))

	assert.Len(t, claimJobs(t, s, 2, 0), 2)
	status, err := s.ReadQueue(t.Context(), jobs)
	require.NoError(t, err)
	assert.Equal(t, 18, status[0].Counts[occurrence.Waiting])

	control, err := s.Pool().Exec(t.Context(), `UPDATE countersign.occurrences SET phase = 3 WHERE number IN
		(SELECT number FROM countersign.occurrences WHERE phase = 1 LIMIT 2 FOR UPDATE SKIP LOCKED)`)
	require.NoError(t, err)
	assert.Greater(t, control.RowsAffected(), int64(2), "the settings must provoke the fault")
}

// waitingDriver calls a function when a claim has found nothing, and is about to wait.
type waitingDriver struct {
	driver.Driver
	hook func()
}

func (d waitingDriver) Watch(ctx context.Context, heard func(string)) (time.Duration, error) {
	d.hook()
	return d.Driver.Watch(ctx, heard)
}

// With PollOnly, a worker finds the job of another process without LISTEN or NOTIFY.
func TestPollOnly(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	var notifications atomic.Int64
	w := &wire{before: func(sent []byte) bool {
		if bytes.Contains(sent, []byte("LISTEN")) || bytes.Contains(sent, []byte("pg_notify")) {
			notifications.Add(1)
		}
		return false
	}}
	s := wired(t, w, "exec", &postgres.Options{PollOnly: true})
	recordJobs(t, s, 0, 1)
	tx, err := s.Pool().Begin(t.Context())
	require.NoError(t, err)
	require.NoError(t, s.Tx(tx).Record(t.Context(), "send", "0", 0))
	commit := sync.OnceFunc(func() { assert.NoError(t, tx.Commit(t.Context())) }) // wakes nobody
	worker := engine.New(waitingDriver{engine.DriverOf(s.Store), commit}, engine.Options{BusyTimeout: patience})
	assert.Len(t, claimJobs(t, worker, 1, patience), 1)
	require.NoError(t, s.Close())
	assert.Zero(t, notifications.Load())
}

// A large update sends equal values once. Texts keep what has a meaning in the text of an array.
func TestLargeUpdatesKeepTheirValues(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for _, mode := range modes {
		s := wired(t, &wire{}, mode, nil)
		recordJobs(t, s, 0, 100)
		records := make([]occurrence.Record, 100)
		for i := range records {
			records[i] = occurrence.Record{Trigger: "send", IdempotencyID: fmt.Sprintf(`{"%d', \}`, i), Payload: []byte("1")}
		}
		records[0].IdempotencyID, records[0].OrderKey, records[50].OrderKey = "NULL", "NULL", `"`
		_, err := occurrence.NewClient(s, jobs).RecordAll(t.Context(), records...)
		require.NoError(t, err)
		claimed := claimJobs(t, s, 100, 0)
		page, err := s.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: jobs, State: occurrence.InProgress, Limit: 100})
		require.NoError(t, err)
		require.Len(t, page.Occurrences, 100, mode)
		for i, o := range page.Occurrences {
			assert.Equal(t, []any{records[i].IdempotencyID, records[i].OrderKey, "w", claimed[i].LeaseUntil},
				[]any{o.IdempotencyID, o.OrderKey, o.Worker, o.LeaseUntil}, mode)
		}
	}
}
