package burst

import (
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/bench/internal/meter"
	csmongo "github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5/pgxpool"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

const (
	createOrders = "CREATE TABLE IF NOT EXISTS orders (number bigint)" // without a key, so that a doubled row shows
	insertOrder  = "INSERT INTO orders VALUES ($1)"
	countOrders  = "SELECT count(*) FROM orders"

	postgresPoolSize = 20
)

// A database is a new database with the user's table of orders. The benchmark's cleanup removes it, and its pods.
type database struct {
	startPod    func(*books) pod
	countOrders func() int
	poolWaits   *poolWaits // nil if the benchmark can't see the pool
}

func onSQLite(b *testing.B) database {
	file := filepath.Join(b.TempDir(), "shop.db")
	open := func() *sqlite.Store {
		db, err := sqlite.Open(b.Context(), file, nil)
		must(b, err)
		b.Cleanup(func() { must(b, db.Close()) })
		return db
	}
	reader := open().DB()
	_, err := reader.ExecContext(b.Context(), createOrders)
	must(b, err)
	return database{
		startPod: func(books *books) pod {
			return startPod(b, open(), books, func(ctx context.Context, tx *sqlite.Tx, number int) error {
				_, err := tx.SQL.ExecContext(ctx, insertOrder, number)
				return err
			})
		},
		countOrders: func() (count int) {
			must(b, reader.QueryRowContext(b.Context(), countOrders).Scan(&count))
			return count
		},
	}
}

func onPostgres(b *testing.B) database {
	server, err := meter.NewPostgres(b.Context(), serverAddress(b, "COUNTERSIGN_TEST_POSTGRES_DSN"))
	must(b, err)
	b.Cleanup(func() { must(b, server.Drop()) })
	_, err = server.Conn.Exec(b.Context(), createOrders)
	must(b, err)
	return database{
		startPod: func(books *books) pod {
			config := server.Config()
			config.MaxConns = postgresPoolSize
			pool, err := pgxpool.NewWithConfig(b.Context(), config)
			must(b, err)
			b.Cleanup(pool.Close)
			must(b, postgres.Migrate(b.Context(), pool, nil))
			db, err := postgres.New(b.Context(), pool, nil)
			must(b, err)
			b.Cleanup(func() { must(b, db.Close()) })
			return startPod(b, db, books, func(ctx context.Context, tx *postgres.Tx, number int) error {
				_, err := tx.PGX.Exec(ctx, insertOrder, number)
				return err
			})
		},
		countOrders: func() (count int) {
			must(b, server.Conn.QueryRow(b.Context(), countOrders).Scan(&count))
			return count
		},
	}
}

// onMongo opens the stores as the guides do, each with a client of its own.
func onMongo(b *testing.B) database {
	return newMongoDatabase(b, func(uri string, opts *csmongo.Options) (*csmongo.Store, error) {
		return csmongo.Open(b.Context(), uri, opts)
	})
}

// onMongoClient opens the stores on clients of the user's, whose waits for a connection can be measured.
func onMongoClient(b *testing.B) database {
	waits := new(poolWaits)
	d := newMongoDatabase(b, func(uri string, opts *csmongo.Options) (*csmongo.Store, error) {
		client := connect(b, options.Client().ApplyURI(uri).SetPoolMonitor(&event.PoolMonitor{Event: waits.note}))
		return csmongo.New(b.Context(), client, opts)
	})
	d.poolWaits = waits
	return d
}

func newMongoDatabase(b *testing.B, open func(uri string, opts *csmongo.Options) (*csmongo.Store, error)) database {
	uri := serverAddress(b, "COUNTERSIGN_TEST_MONGO_URI")
	opts := &csmongo.Options{Database: "bench_" + rand.Text()}
	admin := connect(b, options.Client().ApplyURI(uri)).Database(opts.Database)
	b.Cleanup(func() { must(b, admin.Drop(context.Background())) })
	must(b, csmongo.Migrate(b.Context(), admin.Client(), opts))
	must(b, admin.CreateCollection(b.Context(), "orders"))
	useDefaultLifetime(b, admin.Client())
	return database{
		startPod: func(books *books) pod {
			db, err := open(uri, opts)
			must(b, err)
			b.Cleanup(func() { must(b, db.Close()) })
			orders := db.Database().Collection("orders")
			return startPod(b, db, books, func(ctx context.Context, _ *csmongo.Tx, number int) error {
				_, err := orders.InsertOne(ctx, bson.M{"number": number})
				return err
			})
		},
		countOrders: func() int {
			count, err := admin.Collection("orders").CountDocuments(b.Context(), bson.M{})
			must(b, err)
			return int(count)
		},
	}
}

// useDefaultLifetime gives transactions MongoDB's usual minute until the cleanup. The tests' servers allow less.
func useDefaultLifetime(b *testing.B, client *mongo.Client) {
	set := func(seconds int) (before int) {
		var reply struct{ Was int }
		command := bson.D{{Key: "setParameter", Value: 1}, {Key: "transactionLifetimeLimitSeconds", Value: seconds}}
		must(b, client.Database("admin").RunCommand(context.Background(), command).Decode(&reply))
		return reply.Was
	}
	before := set(60)
	b.Cleanup(func() { set(before) })
}

func connect(b *testing.B, o *options.ClientOptions) *mongo.Client {
	client, err := mongo.Connect(o.SetMonitor(csmongo.Monitor(o.Monitor)))
	must(b, err)
	b.Cleanup(func() { must(b, client.Disconnect(context.Background())) })
	return client
}

// poolWaits adds up how long MongoDB's commands have waited for a connection.
type poolWaits struct {
	commands, nanoseconds atomic.Int64
}

func (w *poolWaits) note(e *event.PoolEvent) {
	if e.Type == event.ConnectionCheckedOut || e.Type == event.ConnectionCheckOutFailed {
		w.commands.Add(1)
		w.nanoseconds.Add(int64(e.Duration))
	}
}

// takeMean returns the mean wait since its last call.
func (w *poolWaits) takeMean() time.Duration {
	return time.Duration(w.nanoseconds.Swap(0) / max(w.commands.Swap(0), 1))
}

func serverAddress(b *testing.B, variable string) string {
	address := os.Getenv(variable)
	if address == "" {
		b.Skip(variable, "names no server")
	}
	return address
}

func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}
