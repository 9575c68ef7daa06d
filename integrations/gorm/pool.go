package csgorm

import (
	"context"
	"database/sql"
	"errors"

	"github.com/countersign/countersign/internal/httpchain"
	"github.com/countersign/countersign/store"
	"gorm.io/gorm"
)

// JoiningPool is a plugin that makes a global *gorm.DB safe to use in handlers. Install it at the start of your
// program, after your other plugins:
//
//	err := gormDB.Use(csgorm.JoiningPool{})
//
// Then a statement whose context is derived from that of a handler runs in the handler's transaction, as if it
// was made with [Tx].DB. That holds for every transaction of a [Database] on the same *sql.DB: those of once.Do,
// of steps, and of HTTP requests, where a *gin.Context will do as well. Transaction and Begin set a savepoint.
// dbresolver does not switch, as in any transaction. Other statements use the pool as before.
//
// The transaction is one connection, so the statements of several goroutines take turns. On Postgres, a statement waits
// up to 5 seconds for the open rows of another query, and then gets a [*store.StatementError]. If it is a write or
// begins a transaction, nothing is committed, even if the handler ignores that error. A failed statement or a rollback
// in one goroutine can make the others fail, and then nothing is committed either.
//
// After the transaction has committed, the context leads to the pool again. If it has not committed, statements get
// [sql.ErrTxDone], because the handler may run again.
//
// Pass the context before you call Transaction or Begin. A statement with a handler's context in a transaction that
// was begun without one, or after Clauses(dbresolver.Write), gets a [*store.StatementError].
//
// Two things that the handler's transaction can't do get a [*store.StatementError] too:
//
//   - Transaction or Begin asks for a higher isolation level than the store's.
//   - dbresolver has Sources for a statement that lead to another database or schema, or that can't be reached to find
//     that out. Then nothing is committed, even if the handler ignores the error.
type JoiningPool struct{}

var _ gorm.Plugin = JoiningPool{}

// Name implements [gorm.Plugin].
func (JoiningPool) Name() string { return "countersign:joining_pool" }

// Initialize implements [gorm.Plugin]. It fails if orm is a transaction, or has no *sql.DB.
func (JoiningPool) Initialize(orm *gorm.DB) error {
	db, err := poolOf(orm)
	if err != nil {
		return err
	}
	p := &joiningPool{orm: orm, key: connectionKey{db}}
	if prepared, ok := orm.ConnPool.(*gorm.PreparedStmtDB); ok {
		p.ConnPool = prepared.ConnPool
		prepared.ConnPool = p
	} else {
		p.ConnPool = orm.ConnPool
		orm.ConnPool = p
		orm.Statement.ConnPool = p
	}
	// Prepared statements and dbresolver go past the pool, so each statement is given its own.
	const leave = callbackName + "_end"
	c := orm.Callback()
	return errors.Join(
		c.Create().Before("*").Register(callbackName, p.enter), c.Create().After("*").Register(leave, p.leave),
		c.Query().Before("*").Register(callbackName, p.enter), c.Query().After("*").Register(leave, p.leave),
		c.Update().Before("*").Register(callbackName, p.enter), c.Update().After("*").Register(leave, p.leave),
		c.Delete().Before("*").Register(callbackName, p.enter), c.Delete().After("*").Register(leave, p.leave),
		c.Row().Before("*").Register(callbackName, p.enter), c.Row().After("*").Register(leave, p.leave),
		c.Raw().Before("*").Register(callbackName, p.enter), c.Raw().After("*").Register(leave, p.leave),
	)
}

// hasPlugin reports whether orm has a [JoiningPool].
func hasPlugin(orm *gorm.DB) bool { return orm.Plugins[JoiningPool{}.Name()] != nil }

// A connectionKey finds the connection of a handler on one database in its context.
type connectionKey struct{ db *sql.DB }

// A joiningPool runs statements and begins transactions in the transaction of their context. It prepares
// statements outside, because GORM keeps those for other callers.
type joiningPool struct {
	gorm.ConnPool
	orm *gorm.DB // that has the plugin
	key connectionKey
}

// handleOn returns the outermost handle of c, with the plugins of p's own GORM handle.
func (p *joiningPool) handleOn(c *connection) handle {
	h := c.root.handle
	h.orm = p.orm
	return h
}

var errOtherTransaction = &store.StatementError{Err: errors.New("csgorm: the statement has a handler's context, and its transaction is " +
	"not part of the handler's: call WithContext directly before Transaction or Begin")}

// connectionOf returns the connection that a statement with ctx joins, or nil. If its transaction has ended
// without a commit, the statement fails there.
func (p *joiningPool) connectionOf(ctx context.Context) *connection {
	c, _ := httpchain.Value(ctx, p.key).(*connection)
	if c == nil || !c.hasReturned.Load() {
		return c
	}
	select { // a goroutine has outlived the handler
	case <-ctx.Done():
	case <-c.settled:
		if c.isCommitted {
			return nil
		}
	}
	return c
}

// GetDBConn implements [gorm.GetDBConnector].
func (p *joiningPool) GetDBConn() (*sql.DB, error) { return p.key.db, nil }

// poolFor returns where a statement with ctx runs.
func (p *joiningPool) poolFor(ctx context.Context) gorm.ConnPool {
	if c := p.connectionOf(ctx); c != nil {
		return c.root
	}
	return p.ConnPool
}

// ExecContext implements [gorm.ConnPool].
func (p *joiningPool) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	return p.poolFor(ctx).ExecContext(ctx, query, args...)
}

// QueryContext implements [gorm.ConnPool].
func (p *joiningPool) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	return p.poolFor(ctx).QueryContext(ctx, query, args...)
}

// QueryRowContext implements [gorm.ConnPool].
func (p *joiningPool) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	return p.poolFor(ctx).QueryRowContext(ctx, query, args...)
}

// BeginTx implements [gorm.ConnPoolBeginner].
func (p *joiningPool) BeginTx(ctx context.Context, options *sql.TxOptions) (gorm.ConnPool, error) {
	if c := p.connectionOf(ctx); c != nil {
		return p.handleOn(c).begin(ctx, options, true)
	}
	switch pool := p.ConnPool.(type) {
	case gorm.TxBeginner:
		return pool.BeginTx(ctx, options)
	case gorm.ConnPoolBeginner:
		return pool.BeginTx(ctx, options)
	}
	return p, gorm.ErrInvalidTransaction
}

// A poolKey finds the pool that a statement had before [joiningPool.enter], in its settings. Sessions copy those.
type poolKey struct{ *gorm.Statement }

// enter is the first callback. It gives a statement in a handler's transaction its [statementPool].
func (p *joiningPool) enter(db *gorm.DB) {
	statement := db.Statement
	h, isJoined := handleIn(statement.ConnPool)
	if !isJoined {
		c := p.connectionOf(statement.Context)
		if c == nil {
			return
		}
		if _, isTx := statement.ConnPool.(gorm.TxCommitter); isTx {
			c.refuse(db, explainOtherTransaction(statement))
			return
		}
		h = p.handleOn(c)
	}
	statement.Settings.Store(poolKey{statement}, statement.ConnPool)
	statement.ConnPool = newStatementPool(h, db)
	if db.Error == nil {
		h.refuseOtherDatabase(db)
	}
}

// refuse makes a statement fail. GORM's Row would then return nil, whose Scan panics, so it gets a row with the error.
func (c *connection) refuse(db *gorm.DB, err error) {
	_ = db.AddError(err)
	if wantsRows, _ := db.Get("rows"); wantsRows == any(false) {
		db.Statement.Dest = failedRow(c.tx, err)
	}
}

// leave is the last callback. A chain can go on after its statement.
func (*joiningPool) leave(db *gorm.DB) {
	if before, ok := db.Statement.Settings.LoadAndDelete(poolKey{db.Statement}); ok {
		db.Statement.ConnPool = before.(gorm.ConnPool)
	}
}
