package bench

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	ours "github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/riverdriver/riversqlite"
	"github.com/riverqueue/river/rivermigrate"
)

const sendInvoice = "send-invoice"

type invoice struct {
	Order string `json:"order"`
}

// Kind implements [river.JobArgs].
func (invoice) Kind() string { return sendInvoice }

// An execFunc runs a statement in a transaction, and returns how many rows it has changed.
type execFunc[T any] func(ctx context.Context, tx T, statement string, args ...any) (int64, error)

func execSQL(ctx context.Context, tx *sql.Tx, statement string, args ...any) (int64, error) {
	result, err := tx.ExecContext(ctx, statement, args...)
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

func execPGX(ctx context.Context, tx pgx.Tx, statement string, args ...any) (int64, error) {
	tag, err := tx.Exec(ctx, statement, args...)
	return tag.RowsAffected(), err
}

type shopTx interface {
	once.Tx
	occurrence.Queue
	Record(ctx context.Context, trigger, id string, payload any) error
}

type shopStore[T shopTx] interface {
	ours.Backend
	once.Database[T]
}

func newShop[T shopTx](b *testing.B, db shopStore[T], exec execFunc[T]) shop {
	b.Helper()
	// River has no limit for all workers together, so ours is out of reach.
	must(b, occurrence.Configure(b.Context(), db, occurrence.ConfigureTrigger{Trigger: sendInvoice, LiveLeases: 10_000}))
	return shop{
		handle: func(ctx context.Context, id string) error {
			_, err := once.Do(ctx, db, once.Message{Handler: "order", ID: id, Body: content}, func(ctx context.Context, tx T) (string, error) {
				if _, err := exec(ctx, tx, insertOrder, id); err != nil {
					return "", err
				}
				return id, tx.Record(ctx, sendInvoice, id, invoice{id})
			})
			return err
		},
		work: func(ctx context.Context, done func(error)) error {
			w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Concurrency: invoiceHandlers})
			occurrence.Handle(w, sendInvoice, func(ctx context.Context, i invoice, job occurrence.Claimed) error {
				err := db.InTx(ctx, func(ctx context.Context, tx T) error {
					if _, err := exec(ctx, tx, insertInvoice, i.Order); err != nil {
						return err
					}
					return job.Complete(ctx, tx)
				})
				done(err)
				return err
			})
			return w.Run(ctx)
		},
	}
}

func newRiverShop[T any](b *testing.B, driver riverdriver.Driver[T], exec execFunc[T], inTx func(context.Context, func(T) error) error) shop {
	b.Helper()
	quiet := slog.New(slog.DiscardHandler)
	migrator, err := rivermigrate.New(driver, &rivermigrate.Config{Logger: quiet})
	must(b, err)
	_, err = migrator.Migrate(b.Context(), rivermigrate.DirectionUp, nil)
	must(b, err)
	// With the worker's short FetchCooldown, many inserts would pay for a notification.
	inserter, err := river.NewClient(driver, &river.Config{Logger: quiet})
	must(b, err)
	return shop{
		handle: func(ctx context.Context, id string) error {
			return inTx(ctx, func(tx T) error {
				inserted, err := exec(ctx, tx, insertInbox, id, id)
				if err != nil || inserted == 0 {
					return err
				}
				if _, err := exec(ctx, tx, insertOrder, id); err != nil {
					return err
				}
				_, err = inserter.InsertTx(ctx, tx, invoice{id}, nil)
				return err
			})
		},
		work: func(ctx context.Context, done func(error)) error {
			workers := river.NewWorkers()
			river.AddWorker(workers, river.WorkFunc(func(ctx context.Context, job *river.Job[invoice]) error {
				err := inTx(ctx, func(tx T) error {
					if _, err := exec(ctx, tx, insertInvoice, job.Args.Order); err != nil {
						return err
					}
					_, err := river.JobCompleteTx[riverdriver.Driver[T]](ctx, tx, job)
					return err
				})
				done(err)
				return err
			}))
			client, err := river.NewClient(driver, &river.Config{
				Logger:  quiet,
				Workers: workers,
				Queues:  map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: invoiceHandlers}},
				// The settings of the command "river bench". River's defaults are slower.
				FetchCooldown:     2 * time.Millisecond,
				FetchPollInterval: 20 * time.Millisecond,
			})
			if err != nil {
				return err
			}
			// Stop lets statements end. A cancelled one would cost the next turn its connection.
			lasting := context.WithoutCancel(ctx)
			if err := client.Start(lasting); err != nil {
				return err
			}
			<-ctx.Done()
			return client.Stop(lasting)
		},
	}
}

func sqliteShops(b *testing.B) (this, peer shop) {
	b.Helper()
	db, theirs := sqliteFiles(b)
	for _, handle := range []*sql.DB{db.DB(), theirs} {
		_, err := handle.ExecContext(b.Context(), createShop)
		must(b, err)
	}
	this = newShop(b, db, func(ctx context.Context, tx *sqlite.Tx, statement string, args ...any) (int64, error) {
		return execSQL(ctx, tx.SQL, statement, args...)
	})
	peer = newRiverShop(b, riversqlite.New(theirs), execSQL, func(ctx context.Context, body func(*sql.Tx) error) error {
		tx, err := theirs.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		if err := body(tx); err != nil {
			return err
		}
		return tx.Commit()
	})
	return this, peer
}

// sqliteFiles opens a store, and a file for River with the same durability.
func sqliteFiles(b *testing.B) (db *sqlite.Store, theirs *sql.DB) {
	b.Helper()
	db, err := sqlite.Open(b.Context(), filepath.Join(b.TempDir(), "ours.db"), nil)
	must(b, err)
	b.Cleanup(func() { _ = db.Close() })
	theirs, err = sql.Open("sqlite", filepath.Join(b.TempDir(), "theirs.db")+"?_pragma=journal_mode(WAL)&_pragma=synchronous(FULL)&_pragma=busy_timeout(5000)&_txlock=immediate")
	must(b, err)
	theirs.SetMaxOpenConns(1) // as its documentation says
	b.Cleanup(func() { _ = theirs.Close() })
	return db, theirs
}

func postgresShops(b *testing.B, delay time.Duration) (this, peer shop) {
	b.Helper()
	pool, schema := shopPool(b, delay)
	opts := &postgres.Options{Schema: schema + storeSuffix}
	must(b, postgres.Migrate(b.Context(), pool, opts))
	db, err := postgres.New(b.Context(), pool, opts)
	must(b, err)
	b.Cleanup(func() { _ = db.Close() })
	this = newShop(b, db, func(ctx context.Context, tx *postgres.Tx, statement string, args ...any) (int64, error) {
		return execPGX(ctx, tx.PGX, statement, args...)
	})
	theirs, _ := shopPool(b, delay)
	peer = newRiverShop(b, riverpgxv5.New(theirs), execPGX, func(ctx context.Context, body func(pgx.Tx) error) error {
		return pgx.BeginFunc(ctx, theirs, body)
	})
	return this, peer
}

// storeSuffix makes the name of the store's schema from that of the shop's.
const storeSuffix = "_store"

// shopPool returns a pool whose search path is a new schema with the tables of a shop. delay is added to each round trip.
func shopPool(b *testing.B, delay time.Duration) (pool *pgxpool.Pool, schema string) {
	b.Helper()
	dsn := os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN")
	if dsn == "" {
		b.Skip("COUNTERSIGN_TEST_POSTGRES_DSN names no server")
	}
	config, err := pgxpool.ParseConfig(dsn)
	must(b, err)
	schema = fmt.Sprintf("bench_%x", rand.Uint64())
	config.ConnConfig.RuntimeParams["search_path"] = schema
	config.MaxConns = callers + invoiceHandlers + 4 // some for claims and notices
	dial := config.ConnConfig.DialFunc
	config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return delayedConn{conn, delay}, nil
	}
	pool, err = pgxpool.NewWithConfig(b.Context(), config)
	must(b, err)
	b.Cleanup(func() {
		_, _ = pool.Exec(context.Background(), "DROP SCHEMA IF EXISTS "+schema+", "+schema+storeSuffix+" CASCADE")
		pool.Close()
	})
	_, err = pool.Exec(b.Context(), "CREATE SCHEMA "+schema+"; "+createShop)
	must(b, err)
	return pool, schema
}

// A delayedConn waits before each write. pgx makes one for each round trip.
type delayedConn struct {
	net.Conn
	delay time.Duration
}

func (c delayedConn) Write(p []byte) (int, error) {
	time.Sleep(c.delay)
	return c.Conn.Write(p)
}
