package csgorm

import (
	"context"
	"database/sql"

	"gorm.io/gorm"
)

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
