package postgres

import (
	"context"

	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// savepointCarrier keeps the field of [SQLTx] unexported.
type savepointCarrier = handlertx.SavepointCarrier

// writeSavepointName is the same for all, so that their statements are prepared once. The server finds the newest.
const writeSavepointName = "countersign_write"

// A writeSavepoint is the savepoint that an ORM puts around one write. Setting and releasing it are pending statements, and it
// needs no guard.
type writeSavepoint struct {
	run         *sqlRun
	lackedGuard bool // when it was set
}

// Savepoint implements [handlertx.Savepoints]. The slow path can't hold a statement back, so it returns nil.
func (r *sqlRun) Savepoint() (p handlertx.Savepoint) {
	if r.hook == nil {
		return nil
	}
	r.lock.do(func() {
		r.t.mu.Lock()
		defer r.t.mu.Unlock()
		if r.hold("SAVEPOINT " + writeSavepointName) {
			p = writeSavepoint{run: r, lackedGuard: r.t.body.lacksGuard}
		}
	})
	return p
}

// IsBusy reports whether the connection has an unfinished result. Package csgorm looks for this method.
func (r *sqlRun) IsBusy() (isBusy bool) {
	r.lock.do(func() { isBusy = r.buffer.conn.PgConn().IsBusy() })
	return isBusy
}

// hold adds a statement to the pending ones, unless it would fail if it was sent now. The caller holds both locks.
func (r *sqlRun) hold(text string) (isPending bool) {
	wire := r.buffer.conn.PgConn()
	if r.t.ready(context.Background()) != nil || wire.IsClosed() || wire.IsBusy() || wire.TxStatus() == 'E' {
		return false
	}
	r.buffer.pending = append(r.buffer.pending, &pgsql.Statement{Text: text})
	return true
}

// send runs a statement whose failure does not break the run. The caller holds both locks.
func (r *sqlRun) send(ctx context.Context, text string) error {
	if err := r.t.ready(ctx); err != nil {
		return err
	}
	if r.flush(ctx); r.t.broken != nil {
		return r.t.broken
	}
	return r.buffer.run(ctx, &pgsql.Statement{Text: text})
}

// Release implements [handlertx.Savepoint].
func (p writeSavepoint) Release(ctx context.Context) error {
	p.run.t.lock()
	defer p.run.t.unlock()
	return p.release(ctx)
}

func (p writeSavepoint) release(ctx context.Context) error {
	const text = "RELEASE SAVEPOINT " + writeSavepointName
	if p.run.hold(text) {
		return nil
	}
	return p.run.send(ctx, text)
}

// Rollback implements [handlertx.Savepoint].
func (p writeSavepoint) Rollback(ctx context.Context) error {
	t := p.run.t
	t.lock()
	defer t.unlock()
	if err := p.run.send(ctx, rollbackToSavepoint+writeSavepointName); err != nil {
		return err
	}
	t.body.lacksGuard = p.lackedGuard // the rollback has closed a cursor that was declared since
	return p.release(ctx)
}
