package databases_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

func TestClassify(t *testing.T) {
	t.Parallel()
	p, s := onPostgres(t, 1), onSQLite(t)
	onP := func(text string, args ...any) error {
		_, err := p.Pool().Exec(t.Context(), text, args...)
		return postgres.Classify(err)
	}
	onS := func(text string) error {
		_, err := s.DB().ExecContext(t.Context(), text)
		return sqlite.Classify(err)
	}
	var incompressible strings.Builder
	random := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		fmt.Fprintf(&incompressible, "%016x", random.Uint64())
	}
	_, err := p.Pool().Exec(t.Context(), "INSERT INTO rows VALUES ('x')")
	require.NoError(t, err)
	for name, want := range map[string]struct{ err, kind error }{
		"a unique key on Postgres":     {onP("INSERT INTO rows VALUES ('x')"), countersign.ErrRefused},
		"a wrong statement":            {onP("SELEC"), countersign.ErrRefused},
		"a missing column":             {onP("SELECT w FROM rows"), countersign.ErrRefused},
		"a value too long for a key":   {onP("INSERT INTO rows VALUES ($1)", incompressible.String()), countersign.ErrRefused},
		"a missing table":              {onP("SELECT * FROM nowhere"), countersign.ErrRetryable},
		"a busy row":                   {onP("DO $$ BEGIN RAISE EXCEPTION 'x' USING ERRCODE = '55P03'; END $$"), countersign.ErrRetryable},
		"no permission":                {onP("DO $$ BEGIN RAISE EXCEPTION 'x' USING ERRCODE = '42501'; END $$"), countersign.ErrRetryable},
		"read only":                    {onP("DO $$ BEGIN RAISE EXCEPTION 'x' USING ERRCODE = '25006'; END $$"), countersign.ErrRetryable},
		"a commit of a failed one":     {postgres.Classify(pgx.ErrTxCommitRollback), countersign.ErrRetryable},
		"a unique key on SQLite":       {onS("INSERT INTO rows VALUES ('y'), ('y')"), countersign.ErrRefused},
		"a wrong statement of SQLite":  {onS("SELEC"), countersign.ErrRefused},
		"a missing table of SQLite":    {onS("SELECT * FROM nowhere"), countersign.ErrRetryable},
		"nothing":                      {errors.Join(postgres.Classify(nil), sqlite.Classify(nil), mongo.Classify(nil)), nil},
		"what is not the database's":   {errors.Join(postgres.Classify(errNotTheirs), sqlite.Classify(errNotTheirs), mongo.Classify(errNotTheirs)), nil},
		"a context that ended by name": {postgres.Classify(context.Canceled), nil},
	} {
		assert.Equal(t, want.kind, countersign.KindOf(want.err), "%s: %v", name, want.err)
	}
}

var errNotTheirs = errors.New("mine")

// A deferred constraint of the application's says that its rows are wrong, not that the
// database is.
func TestDeferredConstraint(t *testing.T) {
	t.Parallel()
	const schema = "CREATE TABLE parent (id INTEGER PRIMARY KEY); CREATE TABLE child (p INTEGER REFERENCES parent DEFERRABLE INITIALLY DEFERRED)"
	const orphan = "INSERT INTO child VALUES (7)"
	s, p := onSQLite(t), onPostgres(t, 1)
	_, err := s.DB().ExecContext(t.Context(), schema)
	require.NoError(t, err)
	_, err = p.Pool().Exec(t.Context(), schema)
	require.NoError(t, err)
	for _, err := range []error{
		s.InTx(t.Context(), func(ctx context.Context, tx *sqlite.Tx) error { _, err := tx.SQL.ExecContext(ctx, orphan); return err }),
		p.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error { _, err := tx.PGX.Exec(ctx, orphan); return err }),
	} {
		var statement *store.StatementError
		require.ErrorAs(t, err, &statement)
	}
}

// Consumers count an abort as a failed attempt. If they took it for an outage, the message would return for ever.
func TestHandlerThatLosesItsTransactionIsAnAbort(t *testing.T) {
	t.Parallel()
	t.Run("postgres", func(t *testing.T) {
		db := onPostgres(t, 2)
		for _, statement := range []string{"ROLLBACK", "COMMIT", "SELECT 1/0"} {
			requireAbort(t, db, func(ctx context.Context, tx *postgres.Tx) { _, _ = tx.PGX.Conn().Exec(ctx, statement) })
		}
		requireAbort(t, db, func(ctx context.Context, tx *postgres.Tx) { _, _ = tx.PGX.Exec(ctx, "SELECT 1/0") })
	})
	t.Run("mongo", func(t *testing.T) {
		db := onMongo(t)
		requireAbort(t, db, func(ctx context.Context, _ *mongo.Tx) {
			for range 2 {
				_, _ = db.Database().Collection("rows").InsertOne(ctx, bson.M{"_id": 1})
			}
		})
	})
}

func requireAbort[T once.Tx](t *testing.T, db once.Database[T], mistake func(context.Context, T)) {
	t.Helper()
	_, err := once.Do(t.Context(), db, id(1), func(ctx context.Context, tx T) (int, error) {
		mistake(ctx, tx)
		return 0, nil
	})
	require.ErrorIs(t, err, runner.ErrAborted)
}
