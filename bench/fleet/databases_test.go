package fleet

import (
	"context"
	"crypto/rand"
	"net"
	"os"
	"testing"

	"github.com/countersign/countersign/bench/internal/meter"
	"github.com/countersign/countersign/store"
	csmongo "github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgxpool"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

const poolSize = 10 // of each pod, on Postgres; a service warns about a smaller pool

// direct connects without a delay, and is not counted.
var direct dialer = new(net.Dialer)

// A backend creates a database, and returns the function that opens a store on it. The benchmark's cleanup removes both.
type backend func(b *testing.B) (open func(dialer) store.Backend)

func onPostgres(b *testing.B) func(dialer) store.Backend {
	database := newPostgres(b)
	must(b, postgres.Migrate(b.Context(), newPool(b, database, direct), nil))
	return func(d dialer) store.Backend {
		db, err := postgres.New(b.Context(), newPool(b, database, d), nil)
		must(b, err)
		b.Cleanup(func() { db.Close() })
		return db
	}
}

func newPostgres(b *testing.B) *meter.Postgres {
	database, err := meter.NewPostgres(b.Context(), serverAddress(b, "COUNTERSIGN_TEST_POSTGRES_DSN"))
	must(b, err)
	b.Cleanup(func() { must(b, database.Drop()) })
	return database
}

func newPool(b *testing.B, database *meter.Postgres, d dialer) *pgxpool.Pool {
	config := database.Config()
	config.MaxConns = poolSize
	config.ConnConfig.DialFunc = d.DialContext
	pool, err := pgxpool.NewWithConfig(b.Context(), config)
	must(b, err)
	b.Cleanup(pool.Close)
	return pool
}

func onMongo(b *testing.B) func(dialer) store.Backend {
	opts := &csmongo.Options{Database: "bench_" + rand.Text()}
	admin := newMongoClient(b, direct)
	b.Cleanup(func() { must(b, admin.Database(opts.Database).Drop(context.Background())) })
	must(b, csmongo.Migrate(b.Context(), admin, opts))
	return func(d dialer) store.Backend {
		db, err := csmongo.New(b.Context(), newMongoClient(b, d), opts)
		must(b, err)
		b.Cleanup(func() { db.Close() })
		return db
	}
}

func newMongoClient(b *testing.B, d dialer) *mongo.Client {
	o := options.Client().ApplyURI(serverAddress(b, "COUNTERSIGN_TEST_MONGO_URI")).SetDialer(d)
	client, err := mongo.Connect(o.SetMonitor(csmongo.Monitor(nil)))
	must(b, err)
	b.Cleanup(func() { must(b, client.Disconnect(context.Background())) })
	return client
}

func serverAddress(b *testing.B, variable string) string {
	address := os.Getenv(variable)
	if address == "" {
		b.Skip(variable, "names no server")
	}
	return address
}
