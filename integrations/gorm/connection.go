package csgorm

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"sync/atomic"

	"github.com/countersign/countersign/store"
	"gorm.io/gorm"
)

// A connection runs GORM's statements in the transaction of one run of a handler.
type connection struct {
	*sql.Tx
	statements gorm.ConnPool // Tx, or GORM's prepared statements on it

	begun   atomic.Int64          // savepoints so far
	open    atomic.Int64          // savepoints that have not ended
	failure atomic.Pointer[error] // why the transaction must not commit, whatever the handler returns
	ledger  ledger
}

// A handle is the connection as one *gorm.DB and its sessions use it.
type handle struct {
	*connection
	owner *savepoint // nil for the outermost handle
}

func newConnection(orm *gorm.DB, tx *sql.Tx) *connection {
	c := &connection{Tx: tx, statements: tx}
	c.ledger.marks = map[string]mark{}
	c.ledger.outer = map[*gorm.Config]bool{}
	if prepared, ok := orm.Statement.ConnPool.(*gorm.PreparedStmtDB); ok {
		c.statements = &gorm.PreparedStmtTX{Tx: tx, PreparedStmtDB: prepared}
	}
	return c
}

// session returns a copy of orm that works on the connection.
func (c *connection) session(ctx context.Context, orm *gorm.DB) *gorm.DB {
	db := orm.WithContext(ctx) // it has its own Config and Statement
	db.Statement.ConnPool = &outermost{handle{connection: c}}
	db.ConnPool = db.Statement.ConnPool // GORM goes back to this one after each write
	db.DisableNestedTransaction = false // to the handler, its Transaction is not a nested one
	db = db.Scopes(c.ledger.tag).Session(&gorm.Session{})
	c.ledger.outer[db.Config] = true
	return db
}

var errLeftOpen = &store.StatementError{Err: errors.New("csgorm: the handler has called Begin, and neither Commit nor Rollback")}

// outcome returns the error of a run whose handler has returned err.
func (c *connection) outcome(err error) error {
	if failure := c.failure.Load(); failure != nil && (err == nil || isConflict(*failure)) {
		return *failure
	}
	if err != nil {
		return err
	}
	if c.open.Load() > 0 {
		return errLeftOpen
	}
	return c.ledger.err()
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

var errOutside = &store.StatementError{Err: errors.New("csgorm: DB and Connection lead out of the handler's transaction: use csgorm.SQLTx")}

// GetDBConn implements [gorm.GetDBConnector]. What a handler wrote on another connection would be written
// again with each delivery.
func (*connection) GetDBConn() (*sql.DB, error) { return nil, errOutside }

// ExecContext implements [gorm.ConnPool].
func (h handle) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	if name, ok := strings.CutPrefix(query, rollbackTo); ok {
		h.ledger.noteRollback(name)
		return h.undo(ctx, query)
	}
	if name, ok := strings.CutPrefix(query, setSavepoint); ok {
		h.ledger.noteSavepoint(name, h.owner)
		return h.Tx.ExecContext(ctx, query, args...) // its random name would fill the cache of prepared statements
	}
	result, err := h.statements.ExecContext(ctx, query, args...)
	if err == nil {
		h.ledger.noteWrite(ctx, h.owner)
	}
	return result, h.noteConflict(err)
}

// QueryContext implements [gorm.ConnPool].
func (h handle) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	rows, err := h.statements.QueryContext(ctx, query, args...)
	if err == nil && mayWrite(query) {
		h.ledger.noteWrite(ctx, h.owner)
	}
	return rows, h.noteConflict(err)
}

// QueryRowContext implements [gorm.ConnPool].
func (h handle) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	row := h.statements.QueryRowContext(ctx, query, args...)
	if row.Err() == nil && mayWrite(query) {
		h.ledger.noteWrite(ctx, h.owner)
	}
	_ = h.noteConflict(row.Err())
	return row
}
