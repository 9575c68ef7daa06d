package csgorm

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	"github.com/countersign/countersign/store"
	"gorm.io/gorm"
)

// GORM decides what to do by the methods of a pool. So the connection comes as three kinds of pool:
//
//   - [outermost] is that of the handler's *gorm.DB. It has no Commit, so Transaction calls Begin, and its
//     function gets a pool of its own. Every session inherits its pool, which tells whose write a rollback undoes.
//   - [savepoint] is that of Begin and Transaction.
//   - [statementPool] replaces either one while a statement runs.

// A handle is the connection as one *gorm.DB and its sessions use it. It is a [gorm.ConnPool].
type handle struct {
	*connection
	orm      *gorm.DB             // the user's handle, for its plugins
	owner    *savepoint           // nil for the outermost handle
	prepared *gorm.PreparedStmtDB // nil without PrepareStmt

	handsOutRows bool // the running statement is GORM's Row or Rows, whose caller closes the rows
}

// outermost is the connection as the handler gets it. Handlers are written for a *gorm.DB that is no
// transaction, so it looks like none.
type outermost struct{ handle }

var _ gorm.ConnPoolBeginner = (*outermost)(nil)

// BeginTx implements [gorm.ConnPoolBeginner].
func (o *outermost) BeginTx(ctx context.Context, options *sql.TxOptions) (gorm.ConnPool, error) {
	return o.begin(ctx, options, true)
}

// handleIn returns the handle behind one of our pools, which sessions with PrepareStmt wrap.
func handleIn(pool gorm.ConnPool) (h handle, ok bool) {
	switch pool := pool.(type) {
	case *outermost:
		return pool.handle, true
	case *savepoint:
		return pool.handle, true
	case *statementPool:
		return pool.handle, true
	case *gorm.PreparedStmtDB:
		h, ok = handleIn(pool.ConnPool)
		h.prepared = pool
	case *gorm.PreparedStmtTX:
		h, ok = handleIn(pool.Tx)
		h.prepared = pool.PreparedStmtDB
	}
	return h, ok
}

// statements returns what runs the statements of the user.
func (h handle) statements() gorm.ConnPool {
	if h.prepared == nil {
		return h.tx
	}
	return &gorm.PreparedStmtTX{Tx: h.tx, PreparedStmtDB: h.prepared}
}

var errOutside = &store.StatementError{Err: errors.New("csgorm: DB and Connection lead out of the handler's transaction: use csgorm.SQLTx")}

// GetDBConn implements [gorm.GetDBConnector]. What a handler wrote on another connection would be written
// again with each delivery.
func (handle) GetDBConn() (*sql.DB, error) { return nil, errOutside }

// PrepareContext implements [gorm.ConnPool].
func (h handle) PrepareContext(ctx context.Context, query string) (*sql.Stmt, error) {
	h.turn.Lock()
	defer h.turn.Unlock()
	if err := h.turn.awaitRows(ctx); err != nil {
		return nil, err
	}
	h.mayHaveWritten.Store(true)
	return h.tx.PrepareContext(ctx, query)
}

// StmtContext is a part of [gorm.Tx].
func (h handle) StmtContext(ctx context.Context, stmt *sql.Stmt) *sql.Stmt {
	h.mayHaveWritten.Store(true)
	return h.tx.StmtContext(ctx, stmt)
}

// ExecContext implements [gorm.ConnPool].
func (h handle) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	h.turn.Lock()
	defer h.turn.Unlock()
	if name, ok := strings.CutPrefix(query, rollbackTo); ok {
		h.ledger.noteRollback(name)
		var result sql.Result
		err := h.undo(ctx, func(ctx context.Context) (err error) {
			result, err = h.tx.ExecContext(ctx, query)
			return err
		})
		return result, err
	}
	if err := h.awaitRowsFor(ctx, query); err != nil {
		return nil, err
	}
	if name, ok := strings.CutPrefix(query, setSavepoint); ok {
		h.ledger.noteSavepoint(name, h.owner)
		return h.tx.ExecContext(ctx, query, args...) // its random name would fill the cache of prepared statements
	}
	h.mayHaveWritten.Store(true)
	result, err := h.statements().ExecContext(ctx, query, args...)
	if err == nil {
		h.ledger.noteWrite(h.owner)
	}
	return result, h.noteConflict(err)
}

// QueryContext implements [gorm.ConnPool].
func (h handle) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	h.turn.Lock()
	defer h.turn.Unlock()
	if err := h.awaitRowsFor(ctx, query); err != nil {
		return nil, err
	}
	h.noteQuery(query)
	rows, err := h.statements().QueryContext(steady(ctx), query, args...)
	if err != nil {
		return nil, h.noteConflict(err)
	}
	if h.isPostgres {
		h.watchRows(func() bool { return isOpen(rows) })
	}
	if mayWrite(query) {
		h.ledger.noteWrite(h.owner)
	}
	return rows, nil
}

// QueryRowContext implements [gorm.ConnPool].
func (h handle) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	h.turn.Lock()
	defer h.turn.Unlock()
	if err := h.awaitRowsFor(ctx, query); err != nil {
		return failedRow(h.tx, err)
	}
	h.noteQuery(query)
	watched := newRowContext(steady(ctx))
	row := h.statements().QueryRowContext(watched, query, args...)
	if h.noteConflict(row.Err()) != nil {
		return row
	}
	if h.isPostgres {
		h.watchRows(watched.hasOpenRows)
	}
	if mayWrite(query) {
		h.ledger.noteWrite(h.owner)
	}
	return row
}

// checkIsolation returns an error if options ask for a higher level than the handler's transaction has. A savepoint
// can't raise the level. SQLite is always serializable, and Postgres has nothing below READ COMMITTED.
func (h handle) checkIsolation(ctx context.Context, options *sql.TxOptions) error {
	if !h.isPostgres || options == nil || options.Isolation < sql.LevelRepeatableRead {
		return nil
	}
	// The server is asked, because the level can also be the default of the database or the role.
	level, err := h.ask(ctx, "SELECT pg_catalog.current_setting($1)", "transaction_isolation")
	if err != nil {
		return err
	}
	needed := "pgx.Serializable"
	isEnough := level == "serializable"
	if options.Isolation < sql.LevelSerializable {
		needed = "pgx.RepeatableRead"
		isEnough = isEnough || level == "repeatable read"
	}
	if isEnough {
		return nil
	}
	return &store.StatementError{Err: fmt.Errorf("csgorm: Transaction or Begin asks for the isolation level %v, and the handler's "+
		"transaction has %s: set postgres.Options.Isolation to %s, or lock the rows with FOR UPDATE instead", options.Isolation, level, needed)}
}

// A statementPool is the pool of a statement while it runs, and so of its hooks and associations. It keeps the
// statement in the transaction:
//
//   - It has Commit. dbresolver sends every statement without that to a pool of its own.
//   - It is not wrapped by a session with PrepareStmt, whose cached statements belong to other connections.
type statementPool struct{ handle }

var (
	_ gorm.Tx               = (*statementPool)(nil)
	_ gorm.ConnPoolBeginner = (*statementPool)(nil)
)

// newStatementPool returns the pool for the statement that db is about to run.
func newStatementPool(h handle, db *gorm.DB) *statementPool {
	_, h.handsOutRows = db.Get("rows") // Row and Rows set it
	return &statementPool{h}
}

// BeginTx begins GORM's default transaction around a write.
func (p *statementPool) BeginTx(ctx context.Context, options *sql.TxOptions) (gorm.ConnPool, error) {
	return p.begin(ctx, options, false)
}

// Commit implements [gorm.TxCommitter], for a hook that calls it.
func (p *statementPool) Commit() error {
	if p.owner == nil {
		return p.refuseEnding()
	}
	return p.owner.Commit()
}

// Rollback implements [gorm.TxCommitter], for a hook that calls it.
func (p *statementPool) Rollback() error {
	if p.owner == nil {
		return p.refuseEnding()
	}
	return p.owner.Rollback()
}
