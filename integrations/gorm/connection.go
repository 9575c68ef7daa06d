package csgorm

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"slices"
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
	witness *gorm.Statement       // see [connection.noticeEnding]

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

// callbackName is that of our callbacks in GORM.
const callbackName = "countersign:transaction"

// session returns a copy of orm that works on the connection.
//
// Each statement must get its [statementPool] before any callback runs. A scope can't see to that, because
// sessions with NewDB drop it. To add a callback to orm would race with its other users. So the copy has
// callbacks of its own, which all its sessions inherit, and which call those of orm.
func (c *connection) session(ctx context.Context, orm *gorm.DB) (*gorm.DB, error) {
	db := orm.WithContext(ctx) // it has its own Config and Statement
	if err := dropCallbacks(db.Config); err != nil {
		return nil, err
	}
	own, theirs := db.Callback(), orm.Callback()
	err := errors.Join(
		own.Create().Register(callbackName, c.forwardTo(theirs.Create())),
		own.Query().Register(callbackName, c.forwardTo(theirs.Query())),
		own.Update().Register(callbackName, c.forwardTo(theirs.Update())),
		own.Delete().Register(callbackName, c.forwardTo(theirs.Delete())),
		own.Row().Register(callbackName, c.forwardTo(theirs.Row())),
		own.Raw().Register(callbackName, c.forwardTo(theirs.Raw())),
	)
	db.Statement.ConnPool = c.root
	db.ConnPool = c.root                // GORM goes back to this one after each write
	db.DisableNestedTransaction = false // a hook's Transaction may be a nested one only because of ours
	db.Statement.Result = c.witness.Result
	return db, err
}

// dropCallbacks gives a configuration an empty set of callbacks, and changes nothing else. Only Open can do so.
func dropCallbacks(config *gorm.Config) error {
	before := *config
	// With these, Open would connect, initialise the plugins again, and replace the shared prepared statements.
	config.Dialector = nil
	config.Plugins = nil
	config.PrepareStmt = false
	config.DisableAutomaticPing = true
	_, err := gorm.Open(nil, config)
	config.Dialector = before.Dialector
	config.Plugins = before.Plugins
	config.PrepareStmt = before.PrepareStmt
	config.DisableAutomaticPing = before.DisableAutomaticPing
	return err
}

var (
	wordBeforeBracket = regexp.MustCompile(`[^\s(),=<>]+\s*\(`)
	harmlessWord      = regexp.MustCompile(`(?i)^(?:select|from|join|on|using|where|having|and|or|not|in|any|all|exists|as|by|` +
		`count|sum|avg|min|max|lower|upper|coalesce|now)\s*\($`)
	intoWord = regexp.MustCompile(`(?i)\binto\b`)
)

// isPlainRead reports whether query is a SELECT that calls no function that may write.
func isPlainRead(query string) bool {
	mayCall := func(word string) bool { return !harmlessWord.MatchString(word) }
	return selectStart.MatchString(query) && !writingWord.MatchString(query) && !intoWord.MatchString(query) &&
		!slices.ContainsFunc(wordBeforeBracket.FindAllString(query, -1), mayCall)
}

// noteQuery is called before a statement that returns rows.
func (c *connection) noteQuery(query string) {
	if !c.mayHaveWritten.Load() && !isPlainRead(query) {
		c.mayHaveWritten.Store(true)
	}
}

// A steadyContext answers Done and Err without asking its parent, until that has ended. database/sql calls them from a goroutine
// that can outlive the rows. A *gin.Context would read its field Request there, which is replaced when the handler returns.
type steadyContext struct {
	context.Context
	done <-chan struct{}
}

func steady(ctx context.Context) context.Context { return steadyContext{ctx, ctx.Done()} }

func (c steadyContext) Done() <-chan struct{} { return c.done }

func (c steadyContext) Err() error {
	select {
	case <-c.done:
		return c.Context.Err()
	default:
		return nil
	}
}

// A handler that has called Commit or Rollback on an [outermost] pool must not be committed. That pool has
// neither method, so GORM calls nothing of ours. It only reports gorm.ErrInvalidTransaction, which handlers ignore.
//
// But GORM also copies each error into the Result of the handle's Statement, and sessions inherit that. So they all
// share the Result of the connection's witness. A later error replaces the first, which is why we look at it before
// each statement, before a savepoint ends, and after the handler.

var errEnded = fmt.Errorf("csgorm: the handler has called Commit or Rollback on its own handle; return from it instead: %w", store.ErrTxDone)

// refuseEnding is called for a Commit or a Rollback of the handler's own transaction.
func (c *connection) refuseEnding() error { return c.preventCommit(errEnded) }

// noticeEnding refuses a Commit or a Rollback that the witness has seen.
func (c *connection) noticeEnding() {
	if errors.Is(c.witness.Result.Error, gorm.ErrInvalidTransaction) {
		_ = c.refuseEnding() // it is remembered
	}
}

// suspendWitness takes the witness from a statement while it runs, because GORM's default transaction
// gets the same error where it is not needed. A chain on the outermost pool has the witness afterwards.
func (c *connection) suspendWitness(statement *gorm.Statement) (resume func()) {
	if statement.Result == c.witness.Result {
		statement.Result = nil
	}
	_, isTx := statement.ConnPool.(gorm.TxCommitter)
	return func() {
		if !isTx && statement.Result == nil {
			statement.Result = c.witness.Result
		}
	}
}
