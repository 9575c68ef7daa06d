package unexported

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
)

// BeginLocally returns a *sql.Tx whose statements go to the driver as usual, but for which nothing was sent: the caller begins
// and ends the server's transaction. It returns nil if a wrapper is around pgx's driver, or database/sql has changed its fields.
//
// Only a driver can give database/sql a transaction. So a [localBeginner] takes the place of the driver's connection, for the
// one call of BeginTx. Nobody else can use pooled meanwhile.
func BeginLocally(pooled *sql.Conn, endTimeout time.Duration) (*sql.Tx, *LocalTx) {
	driverConn := address[sqldriver.Conn](pooled, "dc", "ci")
	if driverConn == nil {
		return nil, nil
	}
	own, isUnwrapped := (*driverConn).(*stdlib.Conn)
	if !isUnwrapped {
		return nil, nil
	}
	local := &LocalTx{conn: own.Conn(), endTimeout: endTimeout}
	*driverConn = localBeginner{own, local}
	defer func() { *driverConn = own }()
	tx, err := pooled.BeginTx(context.Background(), nil)
	if err != nil {
		return nil, nil
	}
	return tx, local
}

type localBeginner struct {
	sqldriver.Conn
	tx *LocalTx
}

// BeginTx implements [sqldriver.ConnBeginTx].
func (b localBeginner) BeginTx(context.Context, sqldriver.TxOptions) (sqldriver.Tx, error) {
	return b.tx, nil
}

// A LocalTx is the driver's side of a transaction of [BeginLocally]. If the body ends it, it does what pgx's would do, and
// so meets the guard and blows the fuse.
type LocalTx struct {
	conn       *pgx.Conn
	endTimeout time.Duration
	isDetached atomic.Bool
}

// Detach is called when the body has returned. A later end is the library's own, and sends nothing.
func (tx *LocalTx) Detach() { tx.isDetached.Store(true) }

// Commit implements [sqldriver.Tx].
func (tx *LocalTx) Commit() error { return tx.end("COMMIT") }

// Rollback implements [sqldriver.Tx].
func (tx *LocalTx) Rollback() error { return tx.end("ROLLBACK") }

func (tx *LocalTx) end(command string) error {
	if tx.isDetached.Load() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), tx.endTimeout)
	defer cancel()
	tag, err := tx.conn.Exec(ctx, command)
	switch {
	case err == nil && tag.String() != command:
		return pgx.ErrTxCommitRollback
	case err != nil && tx.conn.PgConn().TxStatus() != 'I':
		_ = tx.conn.Close(ctx) // the body expects that its locks are free
	}
	return err
}
