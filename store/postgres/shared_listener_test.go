package postgres_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The channels of the schemas "countersign" and "b", as all releases name them.
const (
	defaultChannel = "countersign_events_e094991d661844a0480a60c264544ccc"
	channelOfB     = "countersign_events_3bbce55ab7cc3824f7c3fb43a253c2f3"
)

// A hearer is a store that keeps the notices that it hears. "" says that some may have been missed.
type hearer struct {
	*postgres.Store
	mu      sync.Mutex
	notices []string
}

func newHearer(t *testing.T, pool *pgxpool.Pool, schema string) *hearer {
	t.Helper()
	h := &hearer{Store: openTenant(t, pool, schema)}
	_, err := engine.DriverOf(h.Store.Store).Watch(t.Context(), func(notice string) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.notices = append(h.notices, notice)
	})
	require.NoError(t, err)
	return h
}

// await returns the notices since the last call, up to the given one.
func (h *hearer) await(t *testing.T, last string) (notices []string) {
	t.Helper()
	backendtest.Await(t, "the notice "+last, func() bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		end := slices.Index(h.notices, last) + 1
		notices = h.notices[:end]
		h.notices = h.notices[end:]
		return end > 0
	})
	return notices
}

func notify(t *testing.T, pool *pgxpool.Pool, channel, notice string) {
	t.Helper()
	require.NoError(t, errorOf(pool.Exec(t.Context(), "SELECT pg_notify($1, $2)", channel, notice)))
}

// listeningProcess waits until exactly one session listens.
func listeningProcess(t *testing.T, pool *pgxpool.Pool) int {
	t.Helper()
	var pids []int
	backendtest.Await(t, "one listening session", func() bool {
		require.NoError(t, pool.QueryRow(t.Context(), "SELECT array_agg(pid) "+otherSessions+" AND query LIKE 'LISTEN%'").Scan(&pids))
		return len(pids) == 1
	})
	return pids[0]
}

func TestStoresOfAPoolHearOnlyTheirSchema(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	pool := tenantsPool(t, "b")
	a := newHearer(t, pool, postgres.DefaultSchema)
	twin := newHearer(t, pool, postgres.DefaultSchema)
	b := newHearer(t, pool, "b")
	round := func(hearersOfA ...*hearer) {
		t.Helper()
		notify(t, pool, defaultChannel, "a1")
		notify(t, pool, channelOfB, "b1")
		notify(t, pool, defaultChannel, "a2")
		notify(t, pool, channelOfB, "b2")
		assert.Equal(t, []string{"b1", "b2"}, b.await(t, "b2"))
		for _, h := range hearersOfA {
			assert.Equal(t, []string{"a1", "a2"}, h.await(t, "a2"))
		}
	}
	for _, h := range []*hearer{a, twin, b} {
		h.await(t, "")
	}
	round(a, twin)

	lost := listeningProcess(t, pool)
	require.NoError(t, errorOf(pool.Exec(t.Context(), "SELECT pg_terminate_backend($1)", lost)))
	for _, h := range []*hearer{a, twin, b} {
		h.await(t, "")
	}
	round(a, twin)
	process := listeningProcess(t, pool)

	require.NoError(t, a.Close()) // it has started the listener
	round(twin)
	require.NoError(t, twin.Close())
	round()
	assert.Empty(t, a.notices)
	assert.Empty(t, twin.notices)
	backendtest.Await(t, "UNLISTEN", func() bool { return sessions(t, pool, "query LIKE '%UNLISTEN "+defaultChannel+"'") == 1 })
	late := newHearer(t, pool, postgres.DefaultSchema)
	late.await(t, "")
	round(late)
	assert.Equal(t, process, listeningProcess(t, pool), "one connection has served them all")

	idle := openTenant(t, pool, "b")
	require.NoError(t, late.Close())
	require.NoError(t, b.Close())
	backendtest.Await(t, "the end of the listener", func() bool { return listeners(t, idle) == 0 })
	b = newHearer(t, pool, "b")
	b.await(t, "")
	round()
}

// The other session does what a process of an older release does.
func TestStoresOfAPoolWakeOlderProcesses(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	pool := tenantsPool(t, "b")
	old, err := pgx.ConnectConfig(t.Context(), pool.Config().ConnConfig)
	require.NoError(t, err)
	defer old.Close(t.Context())
	require.NoError(t, errorOf(old.Exec(t.Context(), "LISTEN "+channelOfB)))
	b := openTenant(t, pool, "b")
	register(t, b)
	done := make(chan error, 1)
	go func() {
		heard, err := old.WaitForNotification(t.Context())
		if err == nil {
			assert.Equal(t, "shop\x1f"+shop.Name+"\x1flog", heard.Payload)
		}
		done <- err
	}()
	request := noted("log", "a")
	backendtest.WriteUntilWoken(t, done, func() error { return errorOf(b.AppendEvents(t.Context(), request)) })
}

// No notice is lost while other stores interrupt the listener, whatever the pool does at the end of a context.
func TestStoresComeAndGoUnderNotices(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	config := tenantsPool(t, "b").Config()
	config.ConnConfig.BuildContextWatcherHandler = func(conn *pgconn.PgConn) ctxwatch.Handler {
		return &pgconn.CancelRequestContextWatcherHandler{Conn: conn, DeadlineDelay: time.Hour}
	}
	pool, err := pgxpool.NewWithConfig(context.Background(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	steady := newHearer(t, pool, "b")
	steady.await(t, "")
	var visitors sync.WaitGroup
	for _, schema := range []string{"b", postgres.DefaultSchema, postgres.DefaultSchema} {
		visitors.Go(func() {
			for i := range 10 {
				visitor := newHearer(t, pool, schema)
				if i%2 == 0 {
					visitor.await(t, "")
				}
				assert.NoError(t, visitor.Close())
			}
		})
	}
	var sent []string
	for i := range 200 {
		sent = append(sent, fmt.Sprint(i))
		notify(t, pool, channelOfB, sent[i])
	}
	visitors.Wait()
	assert.Equal(t, sent, steady.await(t, sent[len(sent)-1]))
	newHearer(t, pool, postgres.DefaultSchema).await(t, "") // no notice helps to end this wait
}
