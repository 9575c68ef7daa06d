package csgorm_test

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"path"
	"testing"
	"time"

	"github.com/countersign/countersign"
	csgorm "github.com/countersign/countersign/integrations/gorm"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	glebarez "github.com/glebarez/sqlite"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	gormpostgres "gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
	"gorm.io/plugin/dbresolver"
)

// A setup is a driver and a configuration of GORM.
type setup struct {
	kind       acceptance.Kind
	dialect    func(dsn string) gorm.Dialector
	isPrepared bool
}

var setups = map[string]setup{
	"postgres": {kind: acceptance.Postgres, dialect: gormpostgres.Open},
	"OpenDB":   {kind: acceptance.Postgres, dialect: onOpenDB},
	"glebarez": {kind: acceptance.SQLite, dialect: glebarez.Open},
}

// A poolOwner is the connector of postgres.OpenDB, whose pool closes with the handle.
type poolOwner struct {
	sqldriver.Connector
	pool *pgxpool.Pool
}

func (o poolOwner) Close() error {
	o.pool.Close()
	return nil
}

func onOpenDB(dsn string) gorm.Dialector {
	pool, _ := pgxpool.New(context.Background(), dsn) // without a pool, gorm.Open fails
	return gormpostgres.New(gormpostgres.Config{Conn: sql.OpenDB(poolOwner{postgres.Connector(pool), pool})})
}

func onEachSetup(t *testing.T, test func(*testing.T, setup)) {
	for name, s := range setups {
		t.Run(name, func(t *testing.T) { test(t, s) })
		s.isPrepared = true
		t.Run(name+" prepared", func(t *testing.T) { test(t, s) })
	}
}

// skipRareSetup lets CI run a slow test with only one setup for each database. Call it in the setup's subtest.
func skipRareSetup(t *testing.T) {
	t.Helper()
	if name := path.Base(t.Name()); name != "postgres" && name != "glebarez" {
		tier.Thorough(t)
	}
}

type anyStore interface {
	store.Backend
	store.Transactor
	Close() error
}

func (s setup) open(t *testing.T, at acceptance.Place) (db anyStore, orm *gorm.DB) {
	orm, err := gorm.Open(s.dialect(at.DSN), &gorm.Config{PrepareStmt: s.isPrepared, Logger: logger.Discard})
	require.NoError(t, err)
	handle, err := orm.DB()
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, handle.Close()) })
	if s.kind == acceptance.Postgres {
		db, err = postgres.Open(t.Context(), at.DSN, &postgres.Options{Schema: at.Schema, BusyTimeout: time.Minute, Telemetry: marking{}})
	} else {
		require.NoError(t, sqlitedb.Migrate(t.Context(), handle, nil))
		db, err = sqlitedb.New(t.Context(), handle, &sqlitedb.Options{BusyTimeout: time.Minute, Telemetry: marking{}})
	}
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db, orm
}

// marking puts the name of each operation into its context.
type marking struct{}

func (marking) Trace(context.Context) string { return "" }

func (marking) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	return context.WithValue(ctx, marking{}, op.Name), nil
}

type Order struct{ ID string }

func onGORM(tx *gorm.DB) acceptance.Tx {
	return acceptance.Tx{
		Insert:   func(_ context.Context, id string) error { return create(tx, id) },
		Exec:     func(_ context.Context, statement string) error { return tx.Exec(statement).Error },
		Rollback: func() { tx.Rollback() },
	}
}

func TestAcceptance(t *testing.T) {
	onEachSetup(t, func(t *testing.T, s setup) {
		skipRareSetup(t)
		acceptance.Run(t, s.kind, func(t *testing.T, at acceptance.Place) acceptance.Service {
			db, orm := s.open(t, at)
			handle, err := orm.DB()
			require.NoError(t, err)
			return acceptance.Service{DB: handle, Deliver: func(ctx context.Context, id string, handle acceptance.Handler) (string, error) {
				return once.Do(ctx, csgorm.On(db, orm), once.Message{Handler: "place", ID: id}, func(ctx context.Context, tx *csgorm.Tx) (string, error) {
					assert.EqualValues(t, countersign.HandleMessage, tx.DB.Statement.Context.Value(marking{}))
					return handle(ctx, onGORM(tx.DB))
				})
			}}
		})
	})
}

type joinedTx interface {
	once.Tx
	Committed()
}

func join(db anyStore, tx *gorm.DB) joinedTx {
	if db, ok := db.(*postgres.Store); ok {
		return db.TxSQL(csgorm.SQLTx(tx))
	}
	return db.(*sqlitedb.Store).Tx(csgorm.SQLTx(tx))
}

// The caller commits whatever the handler has done.
func TestAcceptanceInTransactionOfGORM(t *testing.T) {
	for name, s := range setups {
		s.isPrepared = s.kind == acceptance.Postgres // SQLTx must unwrap both kinds of transaction
		t.Run(name, func(t *testing.T) {
			skipRareSetup(t)
			acceptance.Run(t, s.kind, func(t *testing.T, at acceptance.Place) acceptance.Service {
				if at.Kind == acceptance.SQLite {
					at.DSN += "?_txlock=immediate&_busy_timeout=60000&_pragma=busy_timeout(60000)"
				}
				db, orm := s.open(t, at)
				handle, err := orm.DB()
				require.NoError(t, err)
				return acceptance.Service{DB: handle, Deliver: func(ctx context.Context, id string, handle acceptance.Handler) (string, error) {
					tx := orm.WithContext(ctx).Begin()
					defer tx.Rollback()
					joined := join(db, tx)
					result, failure := once.In(ctx, joined, once.Message{Handler: "place", ID: id}, func(ctx context.Context) (string, error) {
						return handle(ctx, onGORM(tx))
					})
					if err := tx.Commit().Error; err != nil {
						return "", err
					}
					joined.Committed()
					assert.Equal(t, failure == nil, result.AckSafe())
					return result.Answer, failure
				}}
			})
		})
	}
}

var errMine = errors.New("mine")

// A hookedOrder writes a second row in a hook.
type hookedOrder struct {
	ID      string
	failure error
}

func (hookedOrder) TableName() string { return "orders" }

func (o *hookedOrder) AfterCreate(tx *gorm.DB) error {
	return errors.Join(create(tx, o.ID+" hook"), o.failure)
}

func create(db *gorm.DB, id string) error { return db.Create(&Order{ID: id}).Error }

// takeOrders returns the ids of all orders, and deletes them.
func takeOrders(t *testing.T, orm *gorm.DB) (ids []string) {
	require.NoError(t, orm.Model(&Order{}).Order("id").Pluck("id", &ids).Error)
	require.NoError(t, orm.Exec("DELETE FROM orders").Error)
	return ids
}

func prepared(db *gorm.DB) *gorm.DB { return db.Session(&gorm.Session{PrepareStmt: true}) }

// sessions are the ways to derive a handle.
var sessions = map[string]func(db *gorm.DB) *gorm.DB{
	"context":  func(db *gorm.DB) *gorm.DB { return db.WithContext(db.Statement.Context) },
	"new":      func(db *gorm.DB) *gorm.DB { return db.Session(&gorm.Session{NewDB: true}) },
	"prepared": prepared,
	"source":   func(db *gorm.DB) *gorm.DB { return db.Clauses(dbresolver.Write) },
	"no default transaction": func(db *gorm.DB) *gorm.DB {
		return db.Session(&gorm.Session{NewDB: true, PrepareStmt: true, SkipDefaultTransaction: true})
	},
}

// habits are handlers that were written for a plain *gorm.DB.
var habits = map[string]func(db *gorm.DB) error{
	"hook": func(db *gorm.DB) error { return db.Create(&hookedOrder{ID: "a"}).Error },
	"hook that fails": func(db *gorm.DB) error {
		db.Create(&hookedOrder{ID: "a", failure: errMine})
		return create(db, "b")
	},
	"unique violation": func(db *gorm.DB) error {
		_ = create(db, "a")
		_ = create(db, "a")
		return create(db, "b")
	},
	"nested transactions": func(db *gorm.DB) error {
		return db.Transaction(func(tx *gorm.DB) error {
			_ = tx.Transaction(func(tx *gorm.DB) error { return errors.Join(create(tx, "a"), errMine) })
			return tx.Transaction(func(tx *gorm.DB) error { return create(tx, "b") })
		})
	},
	"transaction whose context ends": func(db *gorm.DB) error {
		ctx, cancel := context.WithCancel(db.Statement.Context)
		defer cancel()
		_ = db.WithContext(ctx).Transaction(func(tx *gorm.DB) error {
			defer cancel()
			return errors.Join(create(tx, "a"), errMine)
		})
		return create(db, "b")
	},
	"begin and commit": func(db *gorm.DB) error {
		tx := db.Begin()
		defer tx.Rollback()
		return errors.Join(create(tx, "a"), tx.Commit().Error)
	},
	"begin and rollback": func(db *gorm.DB) error {
		tx := db.Begin()
		return errors.Join(create(tx, "a"), tx.Rollback().Error, create(db, "b"))
	},
	"write after a write": func(db *gorm.DB) error {
		return db.Create(&Order{ID: "a"}).Exec("INSERT INTO orders VALUES ('b')").Error
	},
	"outer write in a transaction that commits": func(db *gorm.DB) error {
		return db.Transaction(func(*gorm.DB) error { return create(db, "a") })
	},
	"outer read in a transaction that fails": func(db *gorm.DB) error {
		_ = create(db, "a")
		_ = db.Transaction(func(tx *gorm.DB) error { return errors.Join(create(tx, "b"), db.Find(&[]Order{}).Error, errMine) })
		tx := db.Begin()
		return errors.Join(db.Find(&[]Order{}).Error, tx.Rollback().Error)
	},
	"write of the enclosing transaction": func(db *gorm.DB) error {
		return db.Transaction(func(tx *gorm.DB) error {
			_ = tx.Transaction(func(*gorm.DB) error { return errors.Join(create(tx, "a"), errMine) })
			return create(tx, "b")
		})
	},
	"batches that fail": func(db *gorm.DB) error {
		db.CreateInBatches([]Order{{"a"}, {"b"}, {"a"}}, 2)
		return create(db, "c")
	},
	"grouped conditions": func(db *gorm.DB) error {
		_ = db.Create([]Order{{"a"}, {"b"}, {"c"}})
		return db.Where(db.Where("id = 'a'").Or("id = 'b'")).Where("id <> 'a'").Delete(&Order{}).Error
	},
	"prepared session whose hook fails": func(db *gorm.DB) error {
		prepared(db).Create(&hookedOrder{ID: "a", failure: errMine})
		return create(prepared(db), "b")
	},
	"transactions of a prepared session": func(db *gorm.DB) error {
		_ = prepared(db).Transaction(func(tx *gorm.DB) error { return errors.Join(create(tx, "a"), errMine) })
		tx := prepared(db).Begin()
		return errors.Join(create(prepared(tx), "b"), tx.Commit().Error)
	},
	"sessions of a transaction that fails": func(db *gorm.DB) error {
		_ = db.Transaction(func(tx *gorm.DB) error {
			for name, derive := range sessions {
				_ = create(derive(tx), name)
			}
			return errMine
		})
		return create(db, "b")
	},
	"sessions": func(db *gorm.DB) (err error) {
		for name, derive := range sessions {
			err = errors.Join(err, create(derive(db), name))
		}
		return err
	},
	"chain that goes on with a transaction": func(db *gorm.DB) error {
		chain := db.Table("orders").Find(&[]Order{})
		_ = chain.Transaction(func(tx *gorm.DB) error { return errors.Join(tx.Exec("INSERT INTO orders VALUES ('a')").Error, errMine) })
		return create(db, "b")
	},
	"save":             func(db *gorm.DB) error { return db.Save(&Order{ID: "a"}).Error },
	"batches":          func(db *gorm.DB) error { return db.CreateInBatches([]Order{{"a"}, {"b"}, {"c"}}, 2).Error },
	"prepared session": func(db *gorm.DB) error { return create(db.Session(&gorm.Session{PrepareStmt: true}), "a") },
	"generics":         func(db *gorm.DB) error { return gorm.G[Order](db).Create(db.Statement.Context, &Order{ID: "a"}) },
}

// GORM without this package is the oracle.
func TestHandlersKeepTheirMeaning(t *testing.T) {
	onEachSetup(t, func(t *testing.T, s setup) {
		db, orm := s.open(t, acceptance.NewPlace(t, s.kind))
		require.NoError(t, orm.AutoMigrate(&Order{}))
		inTx := func(body func(*gorm.DB) error) error {
			return csgorm.On(db, orm).InTx(t.Context(), func(_ context.Context, tx *csgorm.Tx) error { return body(tx.DB) })
		}
		checkHabits(t, db, orm, func(_ context.Context, tx *csgorm.Tx) *gorm.DB { return tx.DB })

		require.ErrorContains(t, inTx(func(db *gorm.DB) error { return create(db.Begin(), "a") }), "neither Commit nor Rollback")
		require.Error(t, inTx(func(db *gorm.DB) error {
			defer db.Commit()
			return create(db, "a")
		}))
		for name, derive := range sessions {
			require.ErrorIs(t, inTx(func(db *gorm.DB) error {
				defer derive(db).Rollback()
				return create(db, "a")
			}), store.ErrTxDone, name)
		}
		require.ErrorAs(t, inTx(func(db *gorm.DB) error {
			return db.Connection(func(db *gorm.DB) error { return create(db, "a") })
		}), new(*store.StatementError))
		require.ErrorIs(t, inTx(func(db *gorm.DB) error {
			_, err := csgorm.SQLTx(db).ExecContext(t.Context(), "INSERT INTO orders VALUES ('a')")
			require.NoError(t, err)
			return errMine
		}), errMine)
		assert.Empty(t, takeOrders(t, orm))

		if prepared, ok := orm.ConnPool.(*gorm.PreparedStmtDB); ok {
			require.NoError(t, inTx(func(db *gorm.DB) error { return db.Exec("SELECT 42").Error }))
			assert.Contains(t, prepared.Stmts.Keys(), "SELECT 42")
			assert.NotContains(t, fmt.Sprint(prepared.Stmts.Keys()), "SAVEPOINT")
		}
	})
}

func TestRollbackThatUndoesAnotherHandlesWriteCommitsNothing(t *testing.T) {
	fail := func(db *gorm.DB, write func() error) {
		_ = db.Transaction(func(*gorm.DB) error { return errors.Join(write(), errMine) })
	}
	handlers := map[string]func(db *gorm.DB){
		"create": func(db *gorm.DB) { fail(db, func() error { return create(db, "audit") }) },
		"exec":   func(db *gorm.DB) { fail(db, func() error { return db.Exec("DELETE FROM orders").Error }) },
		"returning": func(db *gorm.DB) {
			fail(db, func() error {
				return db.Raw("INSERT INTO orders VALUES ('audit') RETURNING id").Find(&[]Order{}).Error
			})
		},
		"session": func(db *gorm.DB) {
			db = db.WithContext(db.Statement.Context)
			fail(db, func() error { return create(db, "audit") })
		},
		"inner transaction": func(db *gorm.DB) {
			_ = db.Transaction(func(tx *gorm.DB) error {
				fail(tx, func() error { return create(db, "audit") })
				return nil
			})
		},
		"begin": func(db *gorm.DB) {
			defer db.Begin().Rollback()
			_ = create(db.WithContext(db.Statement.Context), "audit")
		},
		"sibling": func(db *gorm.DB) {
			sibling := db.Begin()
			defer sibling.Commit()
			defer db.Begin().Rollback()
			_ = create(sibling, "audit")
		},
		"generics": func(db *gorm.DB) {
			fail(db, func() error { return gorm.G[Order](db).Create(db.Statement.Context, &Order{ID: "audit"}) })
		},
		"scan": func(db *gorm.DB) {
			fail(db, func() error { return db.Raw("INSERT INTO orders VALUES ('audit') RETURNING id").Scan(&Order{}).Error })
		},
		"transaction in a transaction": func(db *gorm.DB) {
			fail(db, func() error { return db.Transaction(func(tx *gorm.DB) error { return create(tx, "audit") }) })
		},
	}
	for name, derive := range sessions {
		handlers[name+" session inside"] = func(db *gorm.DB) { fail(db, func() error { return create(derive(db), "audit") }) }
		handlers[name+" session outside"] = func(db *gorm.DB) { fail(derive(db), func() error { return create(db, "audit") }) }
	}
	onEachSetup(t, func(t *testing.T, s setup) {
		db, orm := s.open(t, acceptance.NewPlace(t, s.kind))
		require.NoError(t, orm.AutoMigrate(&Order{}))
		for name, handler := range handlers {
			err := csgorm.On(db, orm).InTx(t.Context(), func(_ context.Context, tx *csgorm.Tx) error {
				require.NoError(t, create(tx.DB, "first"))
				handler(tx.DB)
				return nil
			})
			assert.ErrorAs(t, err, new(*store.StatementError), name)
			assert.ErrorContains(t, err, "another handle", name)
			assert.Empty(t, takeOrders(t, orm), name)
		}
	})
}

func TestFailedWriteInATransactionIsUndoneAlone(t *testing.T) {
	onEachSetup(t, func(t *testing.T, s setup) {
		db, orm := s.open(t, acceptance.NewPlace(t, s.kind))
		require.NoError(t, orm.AutoMigrate(&Order{}))
		require.NoError(t, csgorm.On(db, orm).InTx(t.Context(), func(_ context.Context, tx *csgorm.Tx) error {
			return tx.DB.Transaction(habits["unique violation"])
		}))
		assert.Equal(t, []string{"a", "b"}, takeOrders(t, orm))
	})
}

// printed is a writer for GORM's logger.
type printed []string

func (p *printed) Printf(format string, args ...any) { *p = append(*p, fmt.Sprintf(format, args...)) }

func TestHandleKeepsItsConfiguration(t *testing.T) {
	db, orm := setups["glebarez"].open(t, acceptance.NewPlace(t, acceptance.SQLite))
	require.NoError(t, orm.AutoMigrate(&Order{}))
	var log printed
	orm = orm.Session(&gorm.Session{Logger: logger.New(&log, logger.Config{LogLevel: logger.Info})})
	for _, orm.TranslateError = range []bool{false, true} {
		log = nil
		require.ErrorIs(t, csgorm.On(db, orm).InTx(t.Context(), func(_ context.Context, tx *csgorm.Tx) error {
			require.NoError(t, create(tx.DB, "a"))
			assert.Equal(t, orm.TranslateError, errors.Is(create(tx.DB, "a"), gorm.ErrDuplicatedKey))
			assert.ErrorContains(t, csgorm.On(db, tx.DB).InTx(t.Context(), func(context.Context, *csgorm.Tx) error { return nil }), "is a transaction")
			return errMine
		}), errMine)
		require.Len(t, log, 2)
		assert.Contains(t, log[0], "database_test.go:", "the line that has made the statement")
	}
}

func TestNestedTransactionTakesItsJobsAlong(t *testing.T) {
	onEachSetup(t, func(t *testing.T, s setup) {
		db, orm := s.open(t, acceptance.NewPlace(t, s.kind))
		require.NoError(t, csgorm.On(db, orm).InTx(t.Context(), func(ctx context.Context, tx *csgorm.Tx) error {
			err := tx.DB.Transaction(func(*gorm.DB) error {
				require.NoError(t, tx.Record(ctx, "ship", "undone", 1))
				return errMine
			})
			require.ErrorIs(t, err, errMine)
			return tx.Record(ctx, "ship", "kept", 1)
		}))
		table := "occurrences"
		if s.kind == acceptance.SQLite {
			table = sqlitedb.DefaultPrefix + table
		}
		var jobs int64
		require.NoError(t, orm.Table(table).Count(&jobs).Error)
		assert.EqualValues(t, 1, jobs)
	})
}

// The handler takes the deadlock for a reason to refuse its message.
func TestDeadlockInNestedTransactionRunsTheHandlerAgain(t *testing.T) {
	db, orm := setups["postgres"].open(t, acceptance.NewPlace(t, acceptance.Postgres))
	runs := 0
	answer, err := once.Do(t.Context(), csgorm.On(db, orm), once.Message{Handler: "place", ID: "1"}, func(_ context.Context, tx *csgorm.Tx) (int, error) {
		runs++
		if runs > 1 {
			return runs, nil
		}
		return runs, once.Refuse(tx.DB.Transaction(func(tx *gorm.DB) error {
			return tx.Exec("DO $$ BEGIN RAISE deadlock_detected; END $$").Error
		}))
	})
	require.NoError(t, err)
	assert.Equal(t, 2, answer)
}

func TestStoreCanBeBehindAWrapper(t *testing.T) {
	onEachSetup(t, func(t *testing.T, s setup) {
		db, orm := s.open(t, acceptance.NewPlace(t, s.kind))
		require.NoError(t, orm.AutoMigrate(&Order{}))
		wrapped := struct{ store.Wrapper }{store.Wrap(db)}
		require.NoError(t, csgorm.On(wrapped, orm).InTx(t.Context(), func(_ context.Context, tx *csgorm.Tx) error { return create(tx.DB, "a") }))
		assert.Equal(t, []string{"a"}, takeOrders(t, orm))
	})
}

func TestWrongHandlesAreRefused(t *testing.T) {
	db, orm := setups["glebarez"].open(t, acceptance.NewPlace(t, acceptance.SQLite))
	_, other := setups["glebarez"].open(t, acceptance.NewPlace(t, acceptance.SQLite))
	tx := orm.Begin()
	defer tx.Rollback()
	for reason, wrong := range map[string]csgorm.Database{
		"not from gorm.Open": {},
		"another *sql.DB":    csgorm.On(db, other),
		"is a transaction":   csgorm.On(db, tx),
		"DryRun":             csgorm.On(db, orm.Session(&gorm.Session{DryRun: true})),
		"Postgres or SQLite": csgorm.On(memory.New(), orm),
		"<nil>":              csgorm.On(nil, orm),
	} {
		_, err := once.Do(t.Context(), wrong, once.Message{Handler: "place", ID: "1"}, func(context.Context, *csgorm.Tx) (int, error) { return 0, nil })
		assert.ErrorAs(t, err, new(*once.UsageError))
		assert.ErrorContains(t, err, reason)
	}
}

func TestHandleKeepsItsDialector(t *testing.T) {
	db, orm := setups["glebarez"].openJoining(t)
	require.NoError(t, csgorm.On(db, orm).InTx(t.Context(), func(_ context.Context, tx *csgorm.Tx) error {
		assert.Same(t, orm.Dialector, tx.DB.Dialector)
		assert.False(t, tx.DB.TranslateError)
		return nil
	}))
}

func TestRollbackOfTheOuterHandleIsNotForgotten(t *testing.T) {
	db, orm := setups["glebarez"].openJoining(t)
	for name, handle := range map[string]func(db *gorm.DB) error{
		"returned": func(db *gorm.DB) error { return db.Rollback().Error },
		"after a statement": func(db *gorm.DB) error {
			sessions["new"](db).Create(&Order{ID: "b"}).Rollback()
			return nil
		},
		"before another error": func(db *gorm.DB) error {
			sessions["context"](db).Rollback()
			db.Take(&Order{ID: "missing"})
			return nil
		},
		"before a needless rollback": func(db *gorm.DB) error {
			tx := db.Begin()
			defer tx.Rollback()
			tx.Commit()
			sessions["context"](db).Rollback()
			return nil
		},
	} {
		assert.ErrorIs(t, csgorm.On(db, orm).InTx(t.Context(), func(_ context.Context, tx *csgorm.Tx) error {
			require.NoError(t, create(tx.DB, "a"))
			return handle(tx.DB)
		}), store.ErrTxDone, name)
		assert.Empty(t, takeOrders(t, orm), name)
	}
}
