package csgorm

import (
	"errors"
	"fmt"

	"github.com/countersign/countersign/store"
	"gorm.io/gorm"
)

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
