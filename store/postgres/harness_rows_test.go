package postgres_test

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/storetest"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
)

// rowsDatabase is a [suiteDatabase] with an empty table for the hooks of [withRows].
func rowsDatabase(t storetest.T, server string) string {
	t.Helper()
	return usedDatabase(t, server, "CREATE TABLE IF NOT EXISTS public.user_rows (id text PRIMARY KEY); DELETE FROM public.user_rows")
}

// withRows adds the hooks for the user's rows to a harness. They work in transactions of pgx and of database/sql.
func withRows(h storetest.Harness) storetest.Harness {
	h.WriteRow = func(ctx context.Context, _ storetest.Backend, tx store.Backend, id string) error {
		return execAsUser(ctx, tx, "INSERT INTO public.user_rows (id) VALUES ($1)", id)
	}
	h.CountRows = func(ctx context.Context, b storetest.Backend, id string) (n int, err error) {
		err = poolOf(b).QueryRow(ctx, "SELECT count(*) FROM public.user_rows WHERE id = $1", id).Scan(&n)
		return n, err
	}
	h.Endings = map[string]storetest.Ending{"deadlock": raiseDeadlock, "killed session": killSession}
	return h
}

func poolOf(b storetest.Backend) *pgxpool.Pool {
	return b.(interface{ Pool() *pgxpool.Pool }).Pool()
}

// sqlOf returns the user's transaction if that is one of database/sql, and otherwise nil.
func sqlOf(tx store.Backend) *sql.Tx {
	switch tx := tx.(type) {
	case *postgres.SQLTx:
		return tx.SQL
	case joinedSQLTx:
		return tx.own
	}
	return nil
}

func execAsUser(ctx context.Context, tx store.Backend, statement string, args ...any) (err error) {
	if own := sqlOf(tx); own != nil {
		_, err = own.ExecContext(ctx, statement, args...)
	} else {
		_, err = tx.(*postgres.Tx).PGX.Exec(ctx, statement, args...)
	}
	return err
}

func scanAsUser(ctx context.Context, tx store.Backend, query string, to any) error {
	if own := sqlOf(tx); own != nil {
		return own.QueryRowContext(ctx, query).Scan(to)
	}
	return tx.(*postgres.Tx).PGX.QueryRow(ctx, query).Scan(to)
}

// raiseDeadlock has the effect of a deadlock on its victim, without the second that the server takes to find one.
func raiseDeadlock(ctx context.Context, _ storetest.Backend, tx store.Backend) error {
	return execAsUser(ctx, tx, "DO $$ BEGIN RAISE deadlock_detected; END $$")
}

// killSession ends the session from outside, so the transaction learns of that only with its next statement.
func killSession(ctx context.Context, b storetest.Backend, tx store.Backend) error {
	var pid int
	if err := scanAsUser(ctx, tx, "SELECT pg_backend_pid()", &pid); err != nil {
		return err
	}
	_, err := poolOf(b).Exec(ctx, untilNone(fmt.Sprint("pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid = ", pid)))
	return err
}

// TestConformanceOnSQL runs the handlers of the group "rows" on database/sql, which has four kinds of transactions.
func TestConformanceOnSQL(t *testing.T) {
	tier.Slow(t)
	server := serverDSN(t)
	sample := []string{
		backendtest.RowsInOnceIn, "rows/stay_whole_if_the_server_ends_a_transaction",
		"rows/follow_failed_and_unknown_commits", "rows/are_not_written_after_the_end",
	}
	t.Run("OpenDB", func(t *testing.T) {
		h := harnessOnSQL(server, func(s *postgres.Store, _ sqldriver.Connector) storetest.Backend {
			return storeOnSQL{s, postgres.OpenDB(s.Pool())}
		})
		backendtest.RunSample(t, h, sample...)
	})
	t.Run("pgx", func(t *testing.T) {
		h := harnessOnSQL(server, func(s *postgres.Store, c sqldriver.Connector) storetest.Backend { return storeOnSQL{s, sql.OpenDB(c)} })
		backendtest.RunSample(t, h, sample...)
	})
	t.Run("another driver", func(t *testing.T) {
		h := harnessOnSQL(server, func(s *postgres.Store, c sqldriver.Connector) storetest.Backend {
			return storeOnSQL{s, sql.OpenDB(hidingConnector{c})}
		})
		backendtest.RunSample(t, h, sample...)
	})
	t.Run("the caller's", func(t *testing.T) {
		h := harnessOnSQL(server, func(s *postgres.Store, c sqldriver.Connector) storetest.Backend {
			return callersSQL{storeOnSQL{s, sql.OpenDB(c)}}
		})
		backendtest.RunCases(t, h, backendtest.RowsInOnceIn, backendtest.EndingsInOnceIn)
	})
}

func harnessOnSQL(server string, backend func(*postgres.Store, sqldriver.Connector) storetest.Backend) storetest.Harness {
	return withRows(storetest.Harness{Faults: true, Parallel: true, Rounds: 1, New: func(t storetest.T) storetest.Opener {
		dsn := rowsDatabase(t, server)
		return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
			s, err := postgres.Open(ctx, dsn, &postgres.Options{BusyTimeout: patience, Clock: o.Clock, Faults: o.Faults})
			if err != nil {
				return nil, err
			}
			return backend(s, stdlib.GetConnector(*s.Pool().Config().ConnConfig)), nil
		}
	}})
}

// storeOnSQL is a store whose transactions are those of [postgres.Store.OnSQL].
type storeOnSQL struct {
	*postgres.Store
	db *sql.DB
}

func (s storeOnSQL) InTx(ctx context.Context, body func(context.Context, *postgres.SQLTx) error) error {
	return s.OnSQL(s.db).InTx(ctx, body)
}

func (s storeOnSQL) Atomically(ctx context.Context, body func(context.Context, store.Backend) error) error {
	return s.InTx(ctx, func(ctx context.Context, tx *postgres.SQLTx) error { return body(ctx, tx) })
}

func (s storeOnSQL) Close() error { return errors.Join(s.Store.Close(), s.db.Close()) }

// callersSQL is a store whose Atomically joins a transaction of the caller's.
type callersSQL struct{ storeOnSQL }

type joinedSQLTx struct {
	*postgres.Tx
	own *sql.Tx
}

func (s callersSQL) Atomically(ctx context.Context, body func(context.Context, store.Backend) error) error {
	own, err := s.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = own.Rollback() }() // does nothing after a commit
	tx := joinedSQLTx{s.TxSQL(own), own}
	if err := body(ctx, tx); err != nil {
		return err
	}
	if err := own.Commit(); err != nil {
		return err
	}
	tx.Committed()
	return nil
}

// A hidingConnector has connections in which the store does not recognise pgx.
type hidingConnector struct{ sqldriver.Connector }

type hiddenConn struct{ *stdlib.Conn }

func (c hidingConnector) Connect(ctx context.Context) (sqldriver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return hiddenConn{conn.(*stdlib.Conn)}, nil
}
