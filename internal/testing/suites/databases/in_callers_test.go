package databases_test

import (
	"context"
	"database/sql"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
)

// A caller is one way to have a transaction that once.In can join.
type caller struct {
	store engine.Store
	rows  func() int // nil in memory

	// transact runs body in a transaction, and commits it if body returns nil.
	transact func(body func(context.Context, callersTx) error) error
}

type joinedTx interface {
	once.Tx
	Record(ctx context.Context, trigger, id string, payload any) error
}

type callersTx struct {
	joinedTx
	insert func(ctx context.Context, v string) error // nil in memory
	commit func() error                              // nil unless the caller has begun the transaction
}

// write records a job and inserts a row.
func (tx callersTx) write(ctx context.Context, v string) error {
	if err := tx.Record(ctx, "ship", v, 1); err != nil || tx.insert == nil {
		return err
	}
	return tx.insert(ctx, v)
}

// requireWrites checks which calls of write are committed.
func (c caller) requireWrites(t *testing.T, want ...string) {
	t.Helper()
	page, err := c.store.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: countersign.DefaultScope()})
	if len(want) > 0 { // otherwise there may be no queue
		require.NoError(t, err)
	}
	var jobs []string
	for _, job := range page.Occurrences {
		jobs = append(jobs, job.IdempotencyID)
	}
	require.ElementsMatch(t, want, jobs)
	if c.rows != nil {
		require.Equal(t, len(want), c.rows())
	}
}

func insertSQL(tx *sql.Tx) func(context.Context, string) error {
	return func(ctx context.Context, v string) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO rows VALUES ($1)", v)
		return err
	}
}

func insertPGX(tx pgx.Tx) func(context.Context, string) error {
	return func(ctx context.Context, v string) error {
		_, err := tx.Exec(ctx, "INSERT INTO rows VALUES ($1)", v)
		return err
	}
}

type committer interface {
	joinedTx
	Committed()
}

// finish commits if err is nil.
func finish(err error, tx committer, commit func() error) error {
	if err != nil {
		return err
	}
	if err := commit(); err != nil {
		return err
	}
	tx.Committed()
	return nil
}

func transactSQL[T committer](t *testing.T, app *sql.DB, join func(*sql.Tx) T) func(func(context.Context, callersTx) error) error {
	return func(body func(context.Context, callersTx) error) error {
		tx, err := app.BeginTx(t.Context(), nil)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		joined := join(tx)
		return finish(body(t.Context(), callersTx{joined, insertSQL(tx), tx.Commit}), joined, tx.Commit)
	}
}

func transactInTx[T joinedTx](t *testing.T, db once.Database[T], insert func(T) func(context.Context, string) error) func(func(context.Context, callersTx) error) error {
	return func(body func(context.Context, callersTx) error) error {
		return db.InTx(t.Context(), func(ctx context.Context, tx T) error { return body(ctx, callersTx{joinedTx: tx, insert: insert(tx)}) })
	}
}

func postgresCaller(t *testing.T) (*postgres.Store, caller) {
	db := onPostgres(t, 6)
	return db, caller{store: db.Store, rows: func() int { return countPostgres(t, db) }}
}

func pgxCaller(level pgx.TxIsoLevel) func(*testing.T) caller {
	return func(t *testing.T) caller {
		db, c := postgresCaller(t)
		c.transact = func(body func(context.Context, callersTx) error) error {
			tx, err := db.Pool().BeginTx(t.Context(), pgx.TxOptions{IsoLevel: level})
			if err != nil {
				return err
			}
			defer func() { _ = tx.Rollback(t.Context()) }()
			joined := db.Tx(tx)
			commit := func() error { return tx.Commit(t.Context()) }
			return finish(body(t.Context(), callersTx{joined, insertPGX(tx), commit}), joined, commit)
		}
		return c
	}
}

var callersWithSavepoints = map[string]func(*testing.T) caller{
	"memory InTx": func(t *testing.T) caller {
		db := memory.New()
		return caller{store: db.Store, transact: transactInTx(t, db, func(*memory.Tx) func(context.Context, string) error { return nil })}
	},
	"sqlite": func(t *testing.T) caller {
		db := onSQLite(t)
		return caller{db.Store, func() int { return countSQLite(t, db) }, transactSQL(t, db.DB(), db.Tx)}
	},
	"sqlite InTx": func(t *testing.T) caller {
		db := onSQLite(t)
		return caller{db.Store, func() int { return countSQLite(t, db) }, transactInTx(t, db, func(tx *sqlite.Tx) func(context.Context, string) error { return insertSQL(tx.SQL) })}
	},
	"pgx":              pgxCaller(pgx.ReadCommitted),
	"pgx serializable": pgxCaller(pgx.Serializable),
	"TxSQL": func(t *testing.T) caller {
		db, c := postgresCaller(t)
		c.transact = transactSQL(t, openSQL(t, db, 5), db.TxSQL)
		return c
	},
	"postgres InTx": func(t *testing.T) caller {
		db, c := postgresCaller(t)
		c.transact = transactInTx(t, db, func(tx *postgres.Tx) func(context.Context, string) error { return insertPGX(tx.PGX) })
		return c
	},
	"OnSQL": func(t *testing.T) caller {
		db, c := postgresCaller(t)
		c.transact = transactInTx(t, db.OnSQL(openSQL(t, db, 5)), func(tx *postgres.SQLTx) func(context.Context, string) error { return insertSQL(tx.SQL) })
		return c
	},
}

func mongoCaller(t *testing.T) (*mongo.Store, caller, func(context.Context, string) error) {
	db := onMongo(t)
	rows := db.Database().Collection("rows")
	count := func() int {
		n, err := rows.CountDocuments(t.Context(), bson.D{})
		require.NoError(t, err)
		return int(n)
	}
	return db, caller{store: db.Store, rows: count}, func(ctx context.Context, v string) error {
		_, err := rows.InsertOne(ctx, bson.M{"_id": v})
		return err
	}
}

var callersOnMongo = map[string]func(*testing.T) caller{
	"mongo": func(t *testing.T) caller {
		db, c, insert := mongoCaller(t)
		c.transact = func(body func(context.Context, callersTx) error) error {
			return db.Client().UseSession(t.Context(), func(ctx context.Context) error {
				session := mongodriver.SessionFromContext(ctx)
				if err := session.StartTransaction(mongo.TransactionOptions()); err != nil {
					return err
				}
				joined := db.Tx(ctx)
				// The body's context has no session: In must give its handlers one.
				return finish(body(t.Context(), callersTx{joinedTx: joined, insert: insert}), joined, func() error { return session.CommitTransaction(ctx) })
			})
		}
		return c
	},
	"mongo InTx": func(t *testing.T) caller {
		db, c, insert := mongoCaller(t)
		c.transact = transactInTx(t, db, func(*mongo.Tx) func(context.Context, string) error { return insert })
		return c
	},
}

func onEachCaller(t *testing.T, test func(*testing.T, caller), groups ...map[string]func(*testing.T) caller) {
	t.Parallel()
	for _, group := range groups {
		for name, open := range group {
			t.Run(name, func(t *testing.T) { test(t, open(t)) })
		}
	}
}
