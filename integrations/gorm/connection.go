package csgorm

import (
	"context"
	"database/sql"
	"errors"
	"sync/atomic"

	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/store"
	"gorm.io/gorm"
)

// A connection runs GORM's statements in the transaction of one run of a handler.
type connection struct {
	tx         *sql.Tx
	pool       *sql.DB // of tx
	isPostgres bool
	root       *outermost
	savepoints handlertx.Savepoints // of the store; can be nil

	begun   atomic.Int64          // savepoints so far
	open    atomic.Int64          // savepoints that have not ended
	failure atomic.Pointer[error] // why the transaction must not commit, whatever the handler returns
	witness *gorm.Statement       // see ending.go

	turn   turn
	ledger ledger // is guarded by the turn

	mayHaveWritten atomic.Bool // it was used for more than plain reads

	hasReturned atomic.Bool   // the handler
	settled     chan struct{} // is closed when the transaction has ended
	isCommitted bool          // is set before that
}

func newConnection(orm *gorm.DB, pool *sql.DB, tx storeTx) *connection {
	c := &connection{tx: tx.sql, pool: pool, isPostgres: tx.isPostgres, savepoints: tx.savepoints, settled: make(chan struct{})}
	c.witness = &gorm.Statement{Result: gorm.WithResult()}
	c.ledger.marks = map[string]mark{}
	c.root = &outermost{handle{connection: c, orm: orm}}
	c.root.prepared, _ = orm.Statement.ConnPool.(*gorm.PreparedStmtDB)
	return c
}

// settle says how the transaction has ended. c can be nil.
func (c *connection) settle(isCommitted bool) {
	if c != nil {
		c.isCommitted = isCommitted
		close(c.settled)
	}
}

// LeadsToTx implements [httpchain.TxHandle].
func (*connection) LeadsToTx() {}

// MayHaveWritten implements [httpchain.WatchedTxHandle].
func (c *connection) MayHaveWritten() bool { return c.mayHaveWritten.Load() }

var errLeftOpen = &store.StatementError{Err: errors.New("csgorm: the handler has called Begin, and neither Commit nor Rollback")}

// outcome returns the error of a run whose handler has returned err.
func (c *connection) outcome(err error) error {
	c.noticeEnding()
	hasNoOwnError := err == nil || errors.Is(err, gorm.ErrInvalidTransaction)
	if failure := c.failure.Load(); failure != nil && (hasNoOwnError || isConflict(*failure)) {
		return *failure
	}
	if err != nil {
		return err
	}
	if c.open.Load() > 0 {
		return errLeftOpen
	}
	c.turn.Lock()
	defer c.turn.Unlock()
	return c.ledger.err()
}

// preventCommit makes the transaction fail with err, whatever the handler does with it. It returns err.
func (c *connection) preventCommit(err error) error {
	c.failure.CompareAndSwap(nil, &err)
	return err
}

// ask runs a query of ours that returns one text. It has an argument, because the store would otherwise guard the
// transaction against it, which takes more statements.
func (c *connection) ask(ctx context.Context, query, argument string) (answer string, err error) {
	c.turn.Lock()
	defer c.turn.Unlock()
	if err := c.turn.awaitRows(ctx); err != nil {
		return "", err
	}
	err = c.tx.QueryRowContext(steady(ctx), query, argument).Scan(&answer)
	return answer, err
}

// isConflict reports whether err is a deadlock or a serialization failure of Postgres.
func isConflict(err error) bool {
	var server interface{ SQLState() string }
	return errors.As(err, &server) && (server.SQLState() == "40P01" || server.SQLState() == "40001")
}

// noteConflict remembers err if it is a conflict, and returns it.
func (c *connection) noteConflict(err error) error {
	if isConflict(err) {
		c.failure.CompareAndSwap(nil, &err)
	}
	return err
}
