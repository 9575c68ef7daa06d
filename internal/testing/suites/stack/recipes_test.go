package stack_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/internal/testing/suites/stack/sqlc/sqlcpgx"
	"github.com/countersign/countersign/internal/testing/suites/stack/sqlc/sqlcsql"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jmoiron/sqlx"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
)

// docs/guides/stack.md quotes the lines that differ between the libraries.

type Order struct{ ID string }

func TestSQLCOnPGX(t *testing.T) {
	t.Parallel()
	runAcceptance(t, openPGX, func(db *postgres.Store, _ *sql.DB) consumer {
		queries := sqlcpgx.New(db.Pool())
		return func(ctx context.Context, msg once.Message, handle acceptance.Handler) (string, error) {
			answer, err := once.Do(ctx, db, msg, func(ctx context.Context, tx *postgres.Tx) (string, error) {
				q := queries.WithTx(tx.PGX)
				return handle(ctx, acceptance.Tx{
					Insert: q.CreateOrder,
					Exec: func(ctx context.Context, statement string) error {
						_, err := tx.PGX.Exec(ctx, statement)
						return err
					},
					// The Rollback of tx.PGX does nothing but return an error.
					Rollback: func() { _, _ = tx.PGX.Conn().Exec(ctx, "ROLLBACK") },
				})
			})
			return answer, err
		}
	})
}

func TestSQLCOnSQL(t *testing.T) {
	t.Parallel()
	runRecipe(t, openPGX, func(db *postgres.Store, appDB *sql.DB) consumer {
		queries := sqlcsql.New(appDB)
		return func(ctx context.Context, msg once.Message, handle acceptance.Handler) (string, error) {
			answer, err := once.Do(ctx, db.OnSQL(appDB), msg, func(ctx context.Context, tx *postgres.SQLTx) (string, error) {
				q := queries.WithTx(tx.SQL)
				return handle(ctx, inserting(tx.SQL, q.CreateOrder))
			})
			return answer, err
		}
	})
}

func onSQLX(tx *sqlx.Tx) acceptance.Tx {
	return inserting(tx.Tx, func(ctx context.Context, id string) error {
		_, err := tx.NamedExecContext(ctx, "INSERT INTO orders (id) VALUES (:id)", Order{ID: id})
		return err
	})
}

func TestSQLX(t *testing.T) {
	t.Parallel()
	runRecipe(t, openPQ, func(db *postgres.Store, handle *sql.DB) consumer {
		appDB := sqlx.NewDb(handle, "postgres")
		sqlx.BindDriver("", sqlx.DOLLAR) // at the start of your program
		return func(ctx context.Context, msg once.Message, handle acceptance.Handler) (string, error) {
			answer, err := once.Do(ctx, db.OnSQL(appDB.DB), msg, func(ctx context.Context, tx *postgres.SQLTx) (string, error) {
				txx := &sqlx.Tx{Tx: tx.SQL, Mapper: appDB.Mapper}
				return handle(ctx, onSQLX(txx))
			})
			return answer, err
		}
	})
}

var errUnconfirmed = errors.New("the commit is not confirmed")

func TestTransactionOfSQLX(t *testing.T) {
	t.Parallel()
	runRecipe(t, openPQ, func(db *postgres.Store, handle *sql.DB) consumer {
		appDB := sqlx.NewDb(handle, "postgres")
		return func(ctx context.Context, msg once.Message, handle acceptance.Handler) (string, error) {
			tx, err := appDB.BeginTxx(ctx, nil)
			if err != nil {
				return "", err
			}
			defer tx.Rollback()
			joined := db.TxSQL(tx.Tx)
			res, handled := once.In(ctx, joined, msg, func(ctx context.Context) (string, error) {
				return handle(ctx, onSQLX(tx))
			})
			if err := tx.Commit(); err != nil { // also after an error, which may be a refusal to store
				return "", err
			}
			joined.Committed()
			if !res.AckSafe() {
				return "", errors.Join(handled, errUnconfirmed) // have the message delivered again
			}
			return res.Answer, handled
		}
	})
}

func TestBun(t *testing.T) {
	t.Parallel()
	runRecipe(t, openPGDriver, func(db *postgres.Store, handle *sql.DB) consumer {
		appDB := bun.NewDB(handle, pgdialect.New())
		return func(ctx context.Context, msg once.Message, handle acceptance.Handler) (string, error) {
			answer, err := once.Do(ctx, db.OnSQL(appDB.DB), msg, func(ctx context.Context, tx *postgres.SQLTx) (string, error) {
				return handle(ctx, inserting(tx.SQL, func(ctx context.Context, id string) error {
					_, err := appDB.NewInsert().Conn(tx.SQL).Model(&Order{ID: id}).Exec(ctx)
					return err
				}))
			})
			return answer, err
		}
	})
}

func TestTransactionOfBun(t *testing.T) {
	t.Parallel()
	runRecipe(t, openPGDriver, func(db *postgres.Store, handle *sql.DB) consumer {
		appDB := bun.NewDB(handle, pgdialect.New())
		return func(ctx context.Context, msg once.Message, handle acceptance.Handler) (string, error) {
			tx, err := appDB.BeginTx(ctx, nil)
			if err != nil {
				return "", err
			}
			defer tx.Rollback()
			joined := db.TxSQL(tx.Tx)
			res, handled := once.In(ctx, joined, msg, func(ctx context.Context) (string, error) {
				return handle(ctx, inserting(tx.Tx, func(ctx context.Context, id string) error {
					_, err := tx.NewInsert().Model(&Order{ID: id}).Exec(ctx)
					return err
				}))
			})
			if err := tx.Commit(); err != nil {
				return "", err
			}
			joined.Committed()
			if !res.AckSafe() {
				return "", errors.Join(handled, errUnconfirmed)
			}
			return res.Answer, handled
		}
	})
}
