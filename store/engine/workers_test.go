package engine_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/guarded"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A distantDriver needs time to begin a transaction, as a server does.
type distantDriver struct{ driver.Driver }

func (d distantDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	time.Sleep(time.Millisecond)
	return d.Driver.Transact(ctx, body)
}

func (s *jobShop) workers() registry.Workers {
	workers, ok := port.WorkersOf(s.Store)
	require.True(s, ok)
	return workers
}

func attendances(n int) []registry.Attendance {
	all := make([]registry.Attendance, n)
	for i := range all {
		all[i] = registry.Attendance{Scope: wholeShop, Worker: fmt.Sprint("idle ", i), ID: "stream"}
	}
	return all
}

func (s *jobShop) atOnce(all []registry.Attendance, call func(context.Context, registry.Attendance) error) {
	var calls sync.WaitGroup
	for _, a := range all {
		calls.Go(func() { assert.NoError(s, call(s.Context(), a)) })
	}
	calls.Wait()
}

func (s *jobShop) properties() (n int) {
	for _, t := range engine.Tables() {
		if t.Name != "store" {
			continue
		}
		for _, err := range engine.Rows(s.Context(), s.Store, t) {
			require.NoError(s, err)
			n++
		}
	}
	return n
}

func TestThousandWorkersLeaveInFewTransactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const idle, running = 1000, 200
		s := newJobShop(t)
		s.configure(occurrence.ConfigureTrigger{Scope: tenant(1), Trigger: "a", LiveLeases: running})
		s.record(tenant(1), jobs(running, occurrence.Record{Trigger: "a"}))
		require.Len(t, s.claim(wholeShop, running), running)
		s = s.on(distantDriver{s.meter})
		before := s.properties()
		workers := s.workers()
		s.atOnce(attendances(idle), workers.Attend)
		require.Equal(t, before+idle, s.properties())

		s.meter.calls, s.meter.rows = 0, 0
		require.NoError(t, workers.Confirm(t.Context(), attendances(idle)))
		assert.LessOrEqual(t, s.meter.calls, 2)

		s.meter.calls, s.meter.rows = 0, 0
		s.atOnce(attendances(idle), func(ctx context.Context, a registry.Attendance) error {
			_, err := workers.ExpireAbsent(ctx, a)
			return err
		})
		t.Logf("%d calls, %d rows", s.meter.calls, s.meter.rows)
		assert.Less(t, s.meter.calls, idle/10)
		assert.Less(t, s.meter.rows, 5*idle, "each has read all leases")
		assert.Equal(t, before, s.properties())
	})
}

func TestRowsOfDeadServersGoWithoutRetention(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		before := s.properties()
		workers := s.workers()
		all := attendances(600)
		s.atOnce(all, workers.Attend)
		for range 48 {
			time.Sleep(registry.ConfirmInterval)
			require.NoError(t, workers.Confirm(t.Context(), all[:1]))
		}
		for range 3 { // each sweeps a page
			require.NoError(t, workers.Attend(t.Context(), registry.Attendance{Scope: wholeShop, Worker: "new", ID: "stream"}))
		}
		assert.Equal(t, before+2, s.properties())
	})
}

func TestWatchOfCancellationsCostsTheSameForAnyNumberOfWorkers(t *testing.T) {
	cost := func(workers int) (rows int) {
		synctest.Test(t, func(t *testing.T) {
			s := newJobShop(t)
			s.configure(occurrence.ConfigureTrigger{Scope: tenant(1), Trigger: "a", LiveLeases: workers})
			s.record(tenant(1), jobs(workers, occurrence.Record{Trigger: "a"}))
			s.claim(wholeShop, workers)
			for _, a := range attendances(workers) {
				require.NoError(t, s.workers().Attend(t.Context(), a))
			}
			s.meter.rows = 0
			ctx, stop := context.WithTimeout(t.Context(), 10*time.Second+time.Millisecond)
			defer stop()
			s.workers().WatchCancellations(ctx, wholeShop.EventStore, func(found []registry.CancelledJob) { assert.Empty(t, found) })
			rows = s.meter.rows
		})
		return rows
	}
	few := cost(10)
	assert.Positive(t, few)
	assert.Equal(t, few, cost(1000))
}

func TestMalformedAttendanceWritesNothing(t *testing.T) {
	s := newJobShop(t)
	before := s.properties()
	for _, a := range []registry.Attendance{
		{Worker: "w"},
		{ID: "stream"},
		{Worker: "w", ID: "stream", Scope: countersign.Scope{Namespace: "without an event store"}},
		{Worker: "w", ID: "stream", SentAt: time.Date(20_000, 1, 1, 0, 0, 0, 0, time.UTC)},
	} {
		require.ErrorIs(t, s.workers().Attend(t.Context(), a), countersign.ErrMalformed, a)
	}
	assert.Equal(t, before, s.properties())
}

func TestVerifyFindsDamagedRowsOfWorkers(t *testing.T) {
	tier.Slow(t)
	for _, value := range []string{"{", `{"event_store":"shop","worker":"other","seen_at":"2020-01-01T00:00:00Z"}`} {
		s := newJobShop(t)
		a := attendances(1)[0]
		require.NoError(t, s.workers().Attend(t.Context(), a))
		damage(t, s.base, "store", values{"name": schema.WorkerProperty(a.Scope, a.Worker)}, values{"value": value})
		found, err := storeadmin.Verify(t.Context(), s.Store, nil)
		require.NoError(t, err)
		require.Len(t, found, 1)
		assert.Equal(t, "worker_record", found[0].Rule)

		require.NoError(t, s.workers().Attend(t.Context(), a), "the next stream repairs it")
		found, err = storeadmin.Verify(t.Context(), s.Store, nil)
		require.NoError(t, err)
		assert.Empty(t, found)
	}
}

// A noticeMeter counts what transactions tell other processes.
type noticeMeter struct {
	driver.Driver
	notices int
}

func (m *noticeMeter) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return m.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, noticeMeterTx{tx, m}) })
}

type noticeMeterTx struct {
	driver.Tx
	meter *noticeMeter
}

func (t noticeMeterTx) Notify(string) { t.meter.notices++ }

// The next claim of a remote worker can wait on another server.
func TestOtherProcessesLearnThatARemoteLeaseHasEnded(t *testing.T) {
	s := newJobShop(t)
	s.configure(occurrence.ConfigureTrigger{Scope: tenant(1), Trigger: "a", LiveLeases: 3})
	s.record(tenant(1), jobs(3, occurrence.Record{Trigger: "a"}))
	claimed := s.claim(tenant(1), 3)
	meter := &noticeMeter{Driver: s.meter}
	s = s.on(meter)
	claimed[1].WithoutFlows = guarded.FlagIf(true)

	_, err := s.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: tenant(1), Lease: claimed[0].Lease})
	require.NoError(t, err)
	_, err = s.RenewLease(t.Context(), occurrence.RenewLease{Scope: tenant(1), Lease: claimed[1].Lease})
	require.NoError(t, err)
	idle := attendances(1)[0]
	require.NoError(t, s.workers().Attend(t.Context(), idle))
	_, err = s.workers().ExpireAbsent(t.Context(), idle)
	require.NoError(t, err)
	assert.Zero(t, meter.notices)

	_, err = s.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: tenant(1), Lease: claimed[1].Lease})
	require.NoError(t, err)
	assert.Equal(t, 1, meter.notices)

	dead := registry.Attendance{Scope: wholeShop, Worker: claimed[2].Worker, ID: "stream"}
	require.NoError(t, s.workers().Attend(t.Context(), dead))
	_, err = s.workers().ExpireAbsent(t.Context(), dead)
	require.NoError(t, err)
	assert.Equal(t, 2, meter.notices)
}
