package postgres_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

// registerShip registers the trigger "ship" for payloads of a JSON type.
func registerShip(ctx context.Context, s trigger.Store, jsonType string) error {
	_, err := s.RegisterTriggers(ctx, trigger.RegisterTriggers{
		EventStore: countersign.DefaultScope().EventStore,
		Triggers:   []trigger.Trigger{{ID: "ship", Schema: []byte(`{"type":"` + jsonType + `"}`)}},
	})
	return err
}

// ship returns the error of tx.Record. Its transaction must commit, also after a refusal.
func (a application) ship(t *testing.T, id string, payload any) (err error) {
	t.Helper()
	require.NoError(t, a.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		err = tx.Record(ctx, "ship", id, payload)
		return nil
	}))
	return err
}

// shipUntilCached records the job that creates the queue, and the one that finds it.
func (a application) shipUntilCached(t *testing.T) {
	t.Helper()
	require.NoError(t, a.ship(t, "creates", 1))
	require.NoError(t, a.ship(t, "finds", 1))
}

// shipAndUndo records a job of a new revision for integers, rolls both back to a savepoint, and commits.
func (a application) shipAndUndo(t *testing.T) {
	t.Helper()
	require.NoError(t, a.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		savepoint, err := tx.PGX.Begin(ctx)
		require.NoError(t, err)
		require.NoError(t, registerShip(ctx, tx, "integer"))
		require.NoError(t, tx.Record(ctx, "ship", "undone", 1))
		require.NoError(t, tx.Record(ctx, "ship", "undone too", 1)) // reads the new queue
		return savepoint.Rollback(ctx)
	}))
}

var outdatedCacheCases = map[string]func(t *testing.T, app, other application){
	"new revision": func(t *testing.T, app, other application) {
		require.NoError(t, app.ship(t, "1", 1))
		require.NoError(t, registerShip(t.Context(), other, "string"))
		require.ErrorAs(t, app.ship(t, "2", 2), new(*occurrence.PayloadInvalidError))
		require.NoError(t, registerShip(t.Context(), other, "integer"))
		require.NoError(t, app.ship(t, "2", 2))
	},
	"new revision in a known queue": func(t *testing.T, app, other application) {
		app.shipUntilCached(t)
		require.NoError(t, registerShip(t.Context(), other, "string"))
		require.ErrorAs(t, app.ship(t, "1", 1), new(*occurrence.PayloadInvalidError))
	},
	"duplicate": func(t *testing.T, app, other application) {
		require.NoError(t, other.ship(t, "1", 1))
		require.NoError(t, app.ship(t, "1", 1))
		require.NoError(t, other.ship(t, "2", 2))
		require.ErrorAs(t, app.ship(t, "2", 3), new(*occurrence.IDConflictError))
		require.NoError(t, app.ship(t, "2", 2))
		require.Equal(t, 2, app.count(t, "occurrences"))
	},
	"new trigger in a known queue": func(t *testing.T, app, _ application) {
		app.shipUntilCached(t)
		_, err := app.db.ExecContext(t.Context(), "DELETE FROM countersign.queue_triggers") // as after a restore
		require.NoError(t, err)
		require.NoError(t, app.ship(t, "1", 1))
		require.Equal(t, 1, app.count(t, "queue_triggers"))
	},
	"erased queue": func(t *testing.T, app, other application) {
		app.shipUntilCached(t)
		_, err := app.db.ExecContext(t.Context(), "DELETE FROM countersign.queues") // a late transaction can leave a row of its trigger
		require.NoError(t, err)
		require.NoError(t, app.ship(t, "1", 1))
		require.Len(t, claimJobs(t, other, 1, 0), 1)
	},
	"undone trigger and queue": func(t *testing.T, app, other application) {
		app.shipAndUndo(t)
		require.NoError(t, app.ship(t, "1", "text"))
		require.Len(t, claimJobs(t, other, 1, 0), 1)
	},
	"undone revision is taken": func(t *testing.T, app, other application) {
		app.shipAndUndo(t)
		require.NoError(t, registerShip(t.Context(), other, "string"))
		require.NoError(t, other.ship(t, "1", "text"))
		require.ErrorAs(t, app.ship(t, "2", 2), new(*occurrence.PayloadInvalidError))
		require.ErrorAs(t, app.ship(t, "1", "another"), new(*occurrence.IDConflictError))
	},
	"undone revision outside of a transaction": func(t *testing.T, app, other application) {
		app.shipAndUndo(t)
		require.NoError(t, registerShip(t.Context(), other, "string"))
		require.NoError(t, occurrence.RecordFollowUp(t.Context(), app, "ship", "1", "text"))
	},
}

func TestRecordNoticesAnOutdatedCache(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	testOutdatedCache(t, func(t *testing.T) string { return suiteDatabase(t, serverDSN(t)) })
}

func TestPgBouncerAndAnOutdatedCache(t *testing.T) {
	tier.Thorough(t)
	testOutdatedCache(t, pooledDatabase)
}

func testOutdatedCache(t *testing.T, newDatabase func(*testing.T) string) {
	for _, level := range levels {
		for name, run := range outdatedCacheCases {
			t.Run(string(level)+"/"+name, func(t *testing.T) {
				dsn := newDatabase(t)
				opts := postgres.Options{BusyTimeout: patience, Isolation: level, Clock: &dayClock{}}
				run(t, openApplication(t, dsn, opts), openApplication(t, dsn, opts))
			})
		}
	}
}

// Another transaction creates the queue after this one's snapshot, and leaves its trigger in the cache.
func TestTransactionFindsItsJobInANewQueue(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for _, level := range levels {
		t.Run(string(level), func(t *testing.T) {
			app := openApplication(t, suiteDatabase(t, serverDSN(t)), postgres.Options{BusyTimeout: patience, Isolation: level})
			require.NoError(t, app.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
				_, err := tx.PGX.Exec(ctx, insertSale)
				require.NoError(t, err)
				require.NoError(t, app.ship(t, "first", 1))
				if err := tx.Record(ctx, "ship", "own", 1); err != nil {
					return err
				}
				_, err = occurrence.NewClient(tx, countersign.DefaultScope()).Read(ctx, "ship", "own")
				return err
			}))
		})
	}
}
