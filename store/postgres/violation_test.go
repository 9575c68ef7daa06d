package postgres_test

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Each of these tables refuses a second 7 when the transaction commits.
const deferringTables = `
CREATE TABLE countersign.seats (n int UNIQUE DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE public.answers (n int UNIQUE DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE countersign.rooms (n int, EXCLUDE (n WITH =) DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE countersign.checked (n int);
INSERT INTO countersign.seats VALUES (7); INSERT INTO public.answers VALUES (7); INSERT INTO countersign.rooms VALUES (7);
CREATE FUNCTION countersign.refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'unbalanced'; END $$;
CREATE CONSTRAINT TRIGGER balance AFTER INSERT ON countersign.checked INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION countersign.refuse();`

func TestViolationInAUsersTableIsNeverBusy(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s, err := open(t.Context(), emptyDatabase(t, serverDSN(t)))
	require.NoError(t, err)
	defer func() { assert.NoError(t, s.Close()) }()
	t.Cleanup(func() { assert.NoError(t, adminExec(dsnOf(s), "DROP TABLE public.answers")) })
	require.NoError(t, errorOf(s.Pool().Exec(t.Context(), deferringTables)))
	app := stdlib.OpenDBFromPool(s.Pool())
	defer app.Close()

	for _, table := range []string{"countersign.seats", "public.answers", "countersign.rooms", "countersign.checked"} {
		insert := "INSERT INTO " + table + " VALUES ($1)"
		runs := 0
		withPGX := func(ctx context.Context, tx *postgres.Tx) error {
			runs++
			return errorOf(tx.PGX.Exec(ctx, insert, 7))
		}
		all := map[string]error{
			"InTx": s.InTx(t.Context(), withPGX),
			"once": errorOf(once.Do(t.Context(), s, once.Message{Handler: "book", ID: "1"}, func(ctx context.Context, tx *postgres.Tx) (int, error) {
				return 0, withPGX(ctx, tx)
			})),
			"database/sql": s.OnSQL(app).InTx(t.Context(), func(ctx context.Context, tx *postgres.SQLTx) error {
				runs++
				return errorOf(tx.SQL.ExecContext(ctx, insert, 7))
			}),
		}
		for path, err := range all {
			assert.ErrorAs(t, err, new(*store.StatementError), "%s, %s", table, path)
		}
		assert.Equal(t, len(all), runs, table)
	}

	// A trigger on a table of the library writes the duplicate.
	require.NoError(t, errorOf(s.Pool().Exec(t.Context(), `
CREATE FUNCTION countersign.book() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO countersign.seats VALUES (7); RETURN NULL; END $$;
CREATE TRIGGER book AFTER INSERT ON countersign.owners FOR EACH ROW EXECUTE FUNCTION countersign.book()`)))
	_, err = s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "a", Mode: durable.EventHistory})
	require.Error(t, err)
	assert.False(t, errors.As(err, new(*store.BusyError)), err)
}
