package snippets_test

import (
	"context"
	"database/sql"
	"log"
	"os"
	"testing"

	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

// The code of docs/run/sqlite.md, postgres.md and mongodb.md. The examples for the two servers are only compiled.

func openSQLiteFile(ctx context.Context) error {
	// import "github.com/countersign/countersign/store/sqlite"
	db, err := sqlite.Open(ctx, "shop.db", nil)
	if err != nil {
		return err
	}
	defer db.Close()
	return db.DB().PingContext(ctx)
}

func openOnSQLiteHandle(ctx context.Context, appDB *sql.DB) (*sqlite.Store, error) {
	if err := sqlite.Migrate(ctx, appDB, nil); err != nil {
		return nil, err
	}
	return sqlite.New(ctx, appDB, nil)
}

func TestSQLiteOpensInBothWays(t *testing.T) {
	t.Chdir(t.TempDir())
	appDB, err := sql.Open("sqlite", "shop.db?_txlock=immediate&_pragma=busy_timeout(5000)&_pragma=fullfsync(1)")
	require.NoError(t, err)
	defer appDB.Close()
	db, err := openOnSQLiteHandle(t.Context(), appDB)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	require.NoError(t, appDB.PingContext(t.Context()), "the handle stays open")

	require.NoError(t, openSQLiteFile(t.Context()))
}

func Example_openPostgres() {
	ctx := context.Background()
	// import "github.com/countersign/countersign/store/postgres"
	db, err := postgres.Open(ctx, "postgres://localhost/shop?pool_max_conns=20", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
}

func Example_postgresOnYourPool() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	if err := postgres.Migrate(ctx, pool, nil); err != nil {
		log.Fatal(err)
	}
	db, err := postgres.New(ctx, pool, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()
	defer db.Close()
}

func Example_openMongoDB() {
	ctx := context.Background()
	// import "github.com/countersign/countersign/store/mongo"
	db, err := mongo.Open(ctx, "mongodb://localhost/shop", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
}
