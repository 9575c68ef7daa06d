package csgorm_test

import (
	"context"
	"database/sql"
	"testing"
	"time"

	csgorm "github.com/countersign/countersign/integrations/gorm"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	glebarez "github.com/glebarez/sqlite"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	gormpostgres "gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/plugin/dbresolver"
)

// withBothHandles runs use in a transaction with the global handle, and in another with tx.DB. It returns both errors.
func withBothHandles(t *testing.T, db store.Transactor, orm *gorm.DB, use func(*gorm.DB) error) []error {
	on := csgorm.On(db, orm)
	return []error{
		on.InTx(t.Context(), func(ctx context.Context, _ *csgorm.Tx) error { return use(orm.WithContext(ctx)) }),
		on.InTx(t.Context(), func(_ context.Context, tx *csgorm.Tx) error { return use(tx.DB) }),
	}
}

func assertRefused(t *testing.T, errs []error, remedy string) {
	t.Helper()
	for _, err := range errs {
		assert.ErrorAs(t, err, new(*store.StatementError))
		assert.ErrorContains(t, err, remedy)
	}
}

var noErrors = []error{nil, nil}

func atLevel(level sql.IsolationLevel) func(*gorm.DB) error {
	return func(db *gorm.DB) error {
		return db.Transaction(func(tx *gorm.DB) error { return tx.Find(&[]Order{}).Error }, &sql.TxOptions{Isolation: level})
	}
}

func TestHigherIsolationLevelIsRefused(t *testing.T) {
	at := acceptance.NewPlace(t, acceptance.Postgres)
	_, orm := setups["postgres"].open(t, at)
	require.NoError(t, orm.Use(&csgorm.JoiningPool{}))
	require.NoError(t, orm.AutoMigrate(&Order{}))
	for level, highest := range map[pgx.TxIsoLevel]sql.IsolationLevel{
		"": sql.LevelReadCommitted, pgx.RepeatableRead: sql.LevelSnapshot, pgx.Serializable: sql.LevelSerializable,
	} {
		db, err := postgres.Open(t.Context(), at.DSN, &postgres.Options{Schema: at.Schema, BusyTimeout: time.Minute, Isolation: level})
		require.NoError(t, err)
		for _, asked := range []sql.IsolationLevel{sql.LevelDefault, sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable} {
			if errs := withBothHandles(t, db, orm, atLevel(asked)); asked > highest {
				assertRefused(t, errs, "postgres.Options.Isolation")
			} else {
				assert.Equal(t, noErrors, errs, "%v at %q", asked, level)
			}
		}
		require.NoError(t, db.Close())
	}
}

// withOwnHandle runs use in a transaction with tx.DB.
func withOwnHandle(t *testing.T, db store.Transactor, orm *gorm.DB, use func(*gorm.DB) error) error {
	return csgorm.On(db, orm).InTx(t.Context(), func(_ context.Context, tx *csgorm.Tx) error { return use(tx.DB) })
}

func TestHigherIsolationLevelIsRefusedWithoutThePlugin(t *testing.T) {
	db, orm := setups["postgres"].open(t, acceptance.NewPlace(t, acceptance.Postgres))
	require.NoError(t, orm.AutoMigrate(&Order{}))
	assertRefused(t, []error{withOwnHandle(t, db, orm, atLevel(sql.LevelSerializable))}, "postgres.Options.Isolation")
	assert.NoError(t, withOwnHandle(t, db, orm, atLevel(sql.LevelReadCommitted)))
}

func TestSQLiteHasEveryIsolationLevel(t *testing.T) {
	db, orm := setups["glebarez"].openJoining(t)
	assert.Equal(t, noErrors, withBothHandles(t, db, orm, atLevel(sql.LevelSerializable)))
}

// An archived row belongs to the second database.
type archived struct{ ID string }

// openResolving returns a handle whose dbresolver has a second database as "europe" and for archived rows, and another
// pool for its own database as "home" and as the default. Both databases have both tables.
func (s setup) openResolving(t *testing.T) (anyStore, *gorm.DB) {
	at := acceptance.NewPlace(t, s.kind)
	db, orm := s.open(t, at)
	_, second := s.open(t, acceptance.NewPlace(t, s.kind))
	_, home := s.open(t, at)
	require.NoError(t, orm.AutoMigrate(&Order{}, &archived{}))
	require.NoError(t, second.AutoMigrate(&Order{}, &archived{}))
	sources := func(orm *gorm.DB) dbresolver.Config {
		pool, err := orm.DB()
		require.NoError(t, err)
		if s.kind == acceptance.Postgres {
			return dbresolver.Config{Sources: []gorm.Dialector{gormpostgres.New(gormpostgres.Config{Conn: pool})}}
		}
		return dbresolver.Config{Sources: []gorm.Dialector{glebarez.Dialector{Conn: pool}}}
	}
	require.NoError(t, orm.Use(dbresolver.Register(sources(second), "europe", &archived{}).Register(sources(home), "home").Register(sources(home))))
	return db, orm
}

func inEurope(db *gorm.DB) *gorm.DB { return db.Clauses(dbresolver.Use("europe")) }

// forSecondDatabase are statements that plain GORM runs there.
var forSecondDatabase = map[string]func(*gorm.DB) error{
	"clause":      func(db *gorm.DB) error { return create(inEurope(db), "a") },
	"scope":       func(db *gorm.DB) error { return db.Scopes(inEurope).Find(&[]Order{}).Error },
	"model":       func(db *gorm.DB) error { return db.Find(&[]archived{}).Error },
	"raw":         func(db *gorm.DB) error { return db.Exec("DELETE FROM archiveds").Error },
	"row":         func(db *gorm.DB) error { return db.Raw("SELECT count(*) FROM archiveds").Row().Scan(new(int)) },
	"transaction": func(db *gorm.DB) error { return atLevel(sql.LevelDefault)(inEurope(db)) },
}

func TestAnotherDatabaseIsRefused(t *testing.T) {
	for name, s := range map[string]setup{"postgres": setups["postgres"], "prepared": {acceptance.SQLite, glebarez.Open, true}} {
		t.Run(name, func(t *testing.T) {
			db, orm := s.openResolving(t)
			require.NoError(t, orm.Use(csgorm.JoiningPool{}))
			for _, use := range forSecondDatabase {
				assertRefused(t, withBothHandles(t, db, orm, use), "open a separate handle")
			}
			assertRefused(t, withBothHandles(t, db, orm, func(db *gorm.DB) error {
				_ = create(inEurope(db), "ignored")
				return create(db, "b")
			}), "open a separate handle")
			assert.Empty(t, takeOrders(t, orm))
			for name, use := range map[string]func(*gorm.DB) error{
				"default source": func(db *gorm.DB) error { return db.Find(&[]Order{}).Error },
				"named source":   func(db *gorm.DB) error { return db.Clauses(dbresolver.Use("home")).Find(&[]Order{}).Error },
				"model in a transaction, where plain GORM does not switch": func(db *gorm.DB) error {
					return db.Transaction(forSecondDatabase["model"])
				},
			} {
				assert.Equal(t, noErrors, withBothHandles(t, db, orm, use), name)
			}
		})
	}
}

func TestAnotherDatabaseIsRefusedWithoutThePlugin(t *testing.T) {
	for _, name := range []string{"postgres", "glebarez"} {
		t.Run(name, func(t *testing.T) {
			db, orm := setups[name].openResolving(t)
			for _, use := range forSecondDatabase {
				assertRefused(t, []error{withOwnHandle(t, db, orm, use)}, "open a separate handle")
			}
			err := withOwnHandle(t, db, orm, func(db *gorm.DB) error {
				_ = create(inEurope(db), "ignored")
				return create(db, "b")
			})
			assertRefused(t, []error{err}, "open a separate handle")
			assert.Empty(t, takeOrders(t, orm))
		})
	}
}

// Scan leaves its rows open when GORM's callbacks return.
func TestOwnSourceIsAcceptedWithoutThePlugin(t *testing.T) {
	db, orm := setups["postgres"].openResolving(t)
	assert.NoError(t, withOwnHandle(t, db, orm, func(db *gorm.DB) error { return db.Raw("SELECT 1").Scan(new(int)).Error }))
}

func TestTransactionOnASourceNamesItsClause(t *testing.T) {
	db, orm := setups["glebarez"].openResolving(t)
	require.NoError(t, orm.Use(csgorm.JoiningPool{}))
	errs := withBothHandles(t, db, orm, func(db *gorm.DB) error { return atLevel(sql.LevelDefault)(db.Clauses(dbresolver.Write)) })
	assertRefused(t, errs[:1], "leave out dbresolver.Write")
	assert.NoError(t, errs[1])
}
