package databases_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

// startBeside opens another store on the tables of first.
func startBeside(t *testing.T, first *postgres.Store) *postgres.Store {
	db, err := postgres.New(t.Context(), first.Pool(), &postgres.Options{BusyTimeout: patience, PollOnly: true})
	require.NoError(t, err)
	closeAtEnd(t, db)
	return db
}

func TestFreshAndBusyProcessesAgree(t *testing.T) {
	t.Parallel()
	const threeRows = "SELECT generate_series(1, $1::int)"
	t.Run("memory", func(t *testing.T) {
		medium := memory.NewMedium()
		acceptance.CompareFreshAndBusy(t, func(t *testing.T) acceptance.Process[*memory.Tx] {
			db := memory.Open(medium)
			closeAtEnd(t, db)
			return acceptance.Process[*memory.Tx]{Store: db, DB: db}
		})
	})
	t.Run("sqlite", func(t *testing.T) {
		path := sqlitetemplate.NewFile(t)
		acceptance.CompareFreshAndBusy(t, func(t *testing.T) acceptance.Process[*sqlite.Tx] {
			db, err := sqlite.Open(t.Context(), path, &sqlite.Options{BusyTimeout: patience})
			require.NoError(t, err)
			closeAtEnd(t, db)
			return acceptance.Process[*sqlite.Tx]{Store: db, DB: db}
		})
	})
	t.Run("pgx", func(t *testing.T) {
		first := onPostgres(t, 1) // a request beside open rows must not need another connection of the pool
		acceptance.CompareFreshAndBusy(t, func(t *testing.T) acceptance.Process[*postgres.Tx] {
			db := startBeside(t, first)
			return acceptance.Process[*postgres.Tx]{Store: db, DB: db, OpenRows: func(ctx context.Context, tx *postgres.Tx) (func(), error) {
				rows, err := tx.PGX.Query(ctx, threeRows, 3)
				return rows.Close, err
			}}
		})
	})
	t.Run("database/sql", func(t *testing.T) {
		first := onPostgres(t, 3)
		handle := openSQL(t, first, 2)
		acceptance.CompareFreshAndBusy(t, func(t *testing.T) acceptance.Process[*postgres.SQLTx] {
			db := startBeside(t, first)
			return acceptance.Process[*postgres.SQLTx]{Store: db, DB: db.OnSQL(handle), OpenRows: func(ctx context.Context, tx *postgres.SQLTx) (func(), error) {
				rows, err := tx.SQL.QueryContext(ctx, threeRows, 3) //nolint:rowserrcheck // none is read
				return func() { _ = rows.Close() }, err
			}}
		})
	})
	t.Run("mongo", func(t *testing.T) {
		first := onMongo(t)
		acceptance.CompareFreshAndBusy(t, func(t *testing.T) acceptance.Process[*mongo.Tx] {
			db, err := mongo.New(t.Context(), first.Client(), &mongo.Options{Database: first.Database().Name(), BusyTimeout: patience, PollOnly: true})
			require.NoError(t, err)
			closeAtEnd(t, db)
			return acceptance.Process[*mongo.Tx]{Store: db, DB: db}
		})
	})
}
