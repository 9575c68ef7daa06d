package postgres_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	idleSetting = "idle_in_transaction_session_timeout"
	idleLimit   = "(SELECT setting::bigint FROM pg_settings WHERE name = '" + idleSetting + "')" // in milliseconds
)

// noteLimits makes the server note the limits of each transaction that writes an event store or a sequence.
const noteLimits = `CREATE TABLE limits (idle bigint, lock text);
CREATE FUNCTION note_limits() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO public.limits VALUES (` + idleLimit + `, current_setting('lock_timeout'));
  RETURN NULL;
END $$;
CREATE TRIGGER note AFTER INSERT OR UPDATE ON countersign.event_stores EXECUTE FUNCTION note_limits();
CREATE TRIGGER note AFTER INSERT OR UPDATE ON countersign.sequences EXECUTE FUNCTION note_limits()`

// A watchedDatabase shows the limits that the library's own transactions had when they wrote.
type watchedDatabase struct {
	application
	dsn string
}

func newWatchedDatabase(t *testing.T) watchedDatabase {
	t.Helper()
	dsn := emptyDatabase(t, serverDSN(t))
	d := watchedDatabase{openApplication(t, dsn, postgres.Options{BusyTimeout: patience}), dsn}
	require.NoError(t, errorOf(d.Pool().Exec(t.Context(), noteLimits)))
	return d
}

// shortestLimit returns the shortest idle limit of some calls. A call that a slow machine holds up gets a longer one.
func (d watchedDatabase) shortestLimit(t *testing.T, calls int, call func()) time.Duration {
	t.Helper()
	require.NoError(t, errorOf(d.Pool().Exec(t.Context(), "DELETE FROM limits")))
	for range calls {
		call()
	}
	var milliseconds int64
	require.NoError(t, d.Pool().QueryRow(t.Context(), "SELECT min(idle) FROM limits").Scan(&milliseconds))
	return time.Duration(milliseconds) * time.Millisecond
}

// registerNewType takes one round trip to lock, and one to commit.
func registerNewType(ctx context.Context, s eventlog.Store) error {
	types := []eventlog.EventType{{ID: rand.Text(), Schema: []byte("true")}}
	return errorOf(s.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: types}))
}

func registering(t *testing.T, s *postgres.Store) func() {
	return func() { require.NoError(t, registerNewType(t.Context(), s)) }
}

func TestIdleLimitsOfTheLibrarysTransactions(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	d := newWatchedDatabase(t)
	for ofServer, want := range map[string]time.Duration{"0": 4 * time.Second, "1min": 4 * time.Second, "3500": 3500 * time.Millisecond} {
		for _, mode := range modes {
			s := wiredTo(t, setting(d.dsn, idleSetting, ofServer), &wire{}, mode, nil)
			assert.Equal(t, want, d.shortestLimit(t, 3, registering(t, s)), "%s in mode %s", ofServer, mode)
			require.NoError(t, s.Close())
		}
	}

	register(t, d.Store)
	large := noted("log", "a")
	large.Events[0].Content = fmt.Appendf(nil, `"%0*d"`, 500_000, 0) // four seconds at 1 Mbit/s
	require.NoError(t, errorOf(d.AppendEvents(t.Context(), noted("log", "a"))))
	assert.Equal(t, 30*time.Second, d.shortestLimit(t, 1, func() {
		require.NoError(t, errorOf(wiredTo(t, d.dsn, &wire{}, "exec", nil).AppendEvents(t.Context(), large)))
	}))

	require.NoError(t, errorOf(d.RegisterConstraints(t.Context(), eventlog.RegisterConstraints{
		EventStore:  "shop",
		Constraints: []eventlog.Constraint{{Name: "note", Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: "noted", Properties: []string{"n"}}}}},
	})))
	assert.Equal(t, 30*time.Second, d.shortestLimit(t, 1, func() {
		require.NoError(t, errorOf(d.BuildIndex(t.Context(), large.Sequence)))
	}))
}

// With a short wait, the server would log a lock timeout for each pod that loses the race.
func TestNumberingWaitsForItsRivals(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	d := newWatchedDatabase(t)
	moveOwner(t, d.Store, "a", 0)
	assert.Greater(t, d.shortestLimit(t, 1, func() { ownersInFeed(t, d.Store) }), time.Second, "it is no claim")
	var wait string
	require.NoError(t, d.Pool().QueryRow(t.Context(), "SELECT DISTINCT lock FROM limits").Scan(&wait))
	assert.Equal(t, "250ms", wait)
}

// A pause is more than half of the limit that the tests below give the server.
const (
	shortLimit = "1s"
	longPause  = 600 * time.Millisecond
)

// After the pause the pod can't read why its session has ended, as with TLS. COMMIT would have an unknown outcome.
func TestPausedPodChecksItsSessionBeforeCommit(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	d := newWatchedDatabase(t)
	var willPause, losesReply atomic.Bool
	w := &wire{after: func(sent []byte) bool {
		if bytes.Contains(sent, []byte("BEGIN")) && willPause.Swap(false) {
			time.Sleep(longPause)
			losesReply.Store(true)
			return false
		}
		return losesReply.Swap(false)
	}}
	s := wiredTo(t, setting(d.dsn, idleSetting, shortLimit), w, "exec", &postgres.Options{PollOnly: true})
	registering(t, s)()

	willPause.Store(true)
	assert.Equal(t, 30*time.Second, d.shortestLimit(t, 1, registering(t, s)), "the limit of the repetition")

	willPause.Store(true)
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		return registerNewType(ctx, tx)
	}))
	definitions, err := d.ReadDefinitions(t.Context(), "shop")
	require.NoError(t, err)
	assert.Len(t, definitions.All, 3)
	assert.False(t, willPause.Load() || losesReply.Load())
}

func TestClusterCommitThatTheServerHasNotSeenIsRepeated(t *testing.T) {
	t.Parallel()
	primary := clusters.StartPostgres(t).Primary
	require.NoError(t, postgres.Migrate(t.Context(), callersPool(t, primary.DSN()), nil))
	var fault atomic.Pointer[func() (isCut bool)]
	w := &wire{before: func(sent []byte) bool {
		if !bytes.HasSuffix(sent, []byte("; COMMIT\x00")) {
			return false
		}
		strike := fault.Swap(nil)
		return strike != nil && (*strike)()
	}}
	s := wiredTo(t, primary.DSN(), w, "exec", nil)
	register(t, s)
	appends := 0
	for name, strike := range map[string]func() bool{
		"nothing is sent": func() bool { return true },
		"the session has ended": func() bool {
			for primary.Count("pg_stat_activity WHERE state = 'idle in transaction'") > 0 && t.Context().Err() == nil {
				time.Sleep(100 * time.Millisecond)
			}
			return false
		},
	} {
		for range 3 { // the later ones are optimistic
			require.NoError(t, errorOf(s.AppendEvents(t.Context(), noted("log", "a"))))
		}
		fault.Store(&strike)
		assert.NoError(t, errorOf(s.AppendEvents(t.Context(), noted("log", "a"))), name)
		assert.Nil(t, fault.Load(), name)
		appends += 4
	}
	assert.Len(t, allEvents(t, s, "log"), appends)
}

func TestOnlyLeasedHandlersGetAnIdleLimit(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := emptyDatabase(t, serverDSN(t))
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	var milliseconds int64
	onPGX := func(ctx context.Context, tx *postgres.Tx) error {
		return tx.PGX.QueryRow(ctx, "SELECT "+idleLimit).Scan(&milliseconds)
	}
	leased := map[string]func(application) error{
		"pgx": func(a application) error { return runner.InLeasedTx(ctx, a.InTx, onPGX) },
		"database/sql": func(a application) error {
			return runner.InLeasedTx(ctx, a.OnSQL(a.db).InTx, func(ctx context.Context, tx *postgres.SQLTx) error {
				return tx.SQL.QueryRowContext(ctx, "SELECT "+idleLimit).Scan(&milliseconds)
			})
		},
		"SET TRANSACTION": func(a application) error {
			return runner.InLeasedTx(ctx, a.InTx, func(ctx context.Context, tx *postgres.Tx) error {
				if _, err := tx.PGX.Exec(ctx, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"); err != nil {
					return err
				}
				return onPGX(ctx, tx)
			})
		},
	}
	unlimited := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
	limited := openApplication(t, setting(dsn, idleSetting, "2h"), postgres.Options{BusyTimeout: patience})
	strict := openApplication(t, setting(dsn, idleSetting, "10min"), postgres.Options{BusyTimeout: patience})
	for name, transact := range leased {
		require.NoError(t, transact(unlimited), name)
		assert.InEpsilon(t, time.Hour.Milliseconds(), milliseconds, 0.2, name)
		require.NoError(t, transact(limited), name)
		assert.InEpsilon(t, time.Hour.Milliseconds(), milliseconds, 0.2, "%s, with a longer limit of the server's", name)
		require.NoError(t, transact(strict), name)
		assert.Equal(t, 10*time.Minute.Milliseconds(), milliseconds, "%s, with a shorter limit of the server's", name)
	}

	require.NoError(t, unlimited.InTx(ctx, onPGX))
	assert.Zero(t, milliseconds, "a plain InTx")
	require.NoError(t, limited.InTx(ctx, onPGX))
	assert.Equal(t, 2*time.Hour.Milliseconds(), milliseconds, "a plain InTx keeps the server's limit")
	require.NoError(t, runner.InLeasedTx(ctx, memory.New().InTx, func(ctx context.Context, _ *memory.Tx) error {
		return unlimited.InTx(ctx, onPGX)
	}))
	assert.Zero(t, milliseconds, "a plain InTx inside a leased handler")
}
