package csgorm

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/store"
	"gorm.io/gorm"
)

// The statements begin as those of GORM's dialects do.
const (
	setSavepoint = "SAVEPOINT "
	rollbackTo   = "ROLLBACK TO SAVEPOINT "
	release      = "RELEASE SAVEPOINT "
)

// undoTimeout bounds a rollback, which must also run after its context has ended.
const undoTimeout = 30 * time.Second

// outermost is the connection as the handler gets it. Handlers are written for a *gorm.DB that is no
// transaction, so it can begin one.
type outermost struct{ handle }

var (
	_ gorm.ConnPoolBeginner = (*outermost)(nil)
	_ gorm.Tx               = (*outermost)(nil) // or a session with PrepareStmt would not count as a transaction
	_ gorm.Tx               = (*savepoint)(nil)
)

// BeginTx implements [gorm.ConnPoolBeginner].
func (o *outermost) BeginTx(ctx context.Context, _ *sql.TxOptions) (gorm.ConnPool, error) {
	s := &savepoint{ctx: ctx, name: fmt.Sprint("countersign_gorm_", o.begun.Add(1))}
	s.handle = handle{connection: o.connection, owner: s}
	if err := s.exec(setSavepoint); err != nil {
		s.hasEnded.Store(true)
		return s, err
	}
	o.open.Add(1)
	o.ledger.noteSavepoint(s.name, s)
	return s, nil
}

// A savepoint is a transaction that the handler or GORM has begun.
type savepoint struct {
	handle
	ctx      context.Context // of BeginTx
	name     string
	hasEnded atomic.Bool
}

func (s *savepoint) exec(verb string) error {
	_, err := s.Tx.ExecContext(s.ctx, verb+s.name)
	return cmp.Or(err, s.ctx.Err()) // glebarez' driver can skip a statement whose context ends, and report success
}

// Commit implements [gorm.TxCommitter].
func (s *savepoint) Commit() error {
	if s.hasEnded.Load() {
		return sql.ErrTxDone
	}
	if err := s.exec(release); err != nil {
		_ = s.Rollback() // its failure is remembered
		return err
	}
	s.hasEnded.Store(true)
	s.open.Add(-1)
	return nil
}

// Rollback implements [gorm.TxCommitter].
func (s *savepoint) Rollback() error {
	if s.hasEnded.Swap(true) {
		return sql.ErrTxDone
	}
	s.open.Add(-1)
	s.ledger.noteRollback(s.name)
	_, err := s.undo(s.ctx, rollbackTo+s.name+"; "+release+s.name)
	return err
}

// undo runs a rollback to a savepoint. After a conflict it doesn't: only a new transaction helps then,
// and the store begins one if it finds this one aborted.
func (c *connection) undo(ctx context.Context, statement string) (sql.Result, error) {
	if failure := c.failure.Load(); failure != nil {
		return nil, *failure
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	result, err := c.ExecContext(ctx, statement)
	if err != nil { // GORM and most handlers ignore it
		var failure error = &store.UnavailableError{Reason: "not committed: a nested transaction could not be rolled back", Err: err}
		c.failure.CompareAndSwap(nil, &failure)
	}
	return result, err
}
