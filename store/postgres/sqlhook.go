package postgres

import (
	"context"
	sqldriver "database/sql/driver"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
)

// A statementHook sees each statement of a body before its [driverConn] sends it. The library's own statements don't
// pass through it. The nil hook admits everything.
//
// The hook also does the work of the [fuse], without its trace of the protocol, which would format all data of later
// statements. Its methods are called under the lock of database/sql.
type statementHook struct {
	run        *sqlRun
	isArmed    bool        // a statement that could end the transaction was admitted
	isDetached atomic.Bool // the body has returned, so the end of a [localTx] is the library's own
}

// admitStatement is [statementHook.admit] for a statement with its arguments.
func (h *statementHook) admitStatement(ctx context.Context, text string, args []sqldriver.NamedValue) bool {
	if h == nil {
		return true
	}
	values := make([]any, len(args))
	for i, arg := range args {
		values[i] = arg.Value
	}
	return h.admit(ctx, !isPlain(text, values))
}

// admit sends all that must precede a statement of the body's, and reports whether that may run. It may not after a
// failure of the library's statements, since BEGIN or the guard can be among those that were lost.
func (h *statementHook) admit(ctx context.Context, needsGuard bool) bool {
	if h == nil {
		return true
	}
	h.noticeEnd()
	t, conn := h.run.t, h.run.buffer.conn
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.done, t.broken != nil:
		return false
	case t.body.fuse.blown.Load():
		_ = conn.Close(ctx) // the statement would commit on its own
		return false
	case conn.PgConn().IsBusy(): // the statement fails without the hook
		return true
	}
	if needsGuard {
		t.needGuard()
	}
	h.run.flush(ctx)
	h.isArmed = h.isArmed || needsGuard && t.broken == nil
	return t.broken == nil
}

// noticeEnd blows the fuse if the body has ended its transaction. Each use of the connection calls it first, since the
// result of a query can arrive as late as the closing of its rows.
func (h *statementHook) noticeEnd() {
	if h != nil && h.isArmed && h.run.buffer.conn.PgConn().TxStatus() == 'I' {
		h.run.t.body.fuse.blown.Store(true)
	}
}

// A localTx is a transaction for which the driver has sent nothing: the run begins and ends the server's. If the body
// ends it, it does what pgx's would do, and so meets the guard.
type localTx struct{ hook *statementHook }

// Commit implements [sqldriver.Tx].
func (tx localTx) Commit() error { return tx.end("COMMIT") }

// Rollback implements [sqldriver.Tx].
func (tx localTx) Rollback() error { return tx.end("ROLLBACK") }

// end never returns [sqldriver.ErrBadConn]. database/sql would return the connection to the pool while the run uses it.
func (tx localTx) end(command string) (err error) {
	if tx.hook.isDetached.Load() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), rollbackTimeout)
	defer cancel()
	conn := tx.hook.run.buffer.conn
	defer func() {
		if err != nil && conn.PgConn().TxStatus() != 'I' {
			_ = conn.Close(ctx) // the body expects that its locks are free
		}
	}()
	if !tx.hook.admit(ctx, true) {
		return pgx.ErrTxClosed
	}
	tag, err := conn.Exec(ctx, command)
	if err == nil && tag.String() != command {
		return pgx.ErrTxCommitRollback
	}
	return err
}

// A begunTx is a transaction that pgx's driver has begun. If a body ends it, that meets the guard, too.
type begunTx struct {
	sqldriver.Tx
	conn *driverConn
}

// Commit implements [sqldriver.Tx].
func (tx begunTx) Commit() error {
	if !tx.conn.hook.admit(context.Background(), true) {
		_ = tx.Tx.Rollback()
		return pgx.ErrTxClosed
	}
	return tx.Tx.Commit()
}

// Rollback implements [sqldriver.Tx].
func (tx begunTx) Rollback() error {
	tx.conn.hook.admit(context.Background(), true) // a rollback is harmless in any case
	return tx.Tx.Rollback()
}
