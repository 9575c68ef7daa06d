package txn

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/internal/deferred"
)

// Assume returns the condition that a query by the primary key finds a row. The columns that it shows must have values.
// The query must lock if, and only if, the deferred write changes that row.
func Assume[R any](q *table.Query[R], row R) *driver.Read {
	read := table.Find(q, row)
	table.Expect(read, row)
	return &read.Read
}

// Defer leaves a write to the commit of a handler's transaction, which saves the round trip of a read. If a condition
// of [Assume] does not hold by then, nothing is committed, and the handler runs again.
//
// It returns false, and does nothing, if db can't defer, or if the transaction has itself changed a table of the
// conditions. A repeated transaction never defers.
func Defer(ctx context.Context, db driver.Driver, conditions []*driver.Read, write driver.Write) (isDeferred bool, err error) {
	err = db.Transact(ctx, func(_ context.Context, tx driver.Tx) error {
		later, ok := tx.(deferred.Tx)
		isChanged := func(r *driver.Read) bool { return later.HasChanged(r.Table) }
		if isDeferred = ok && later.CanDefer() && !slices.ContainsFunc(conditions, isChanged); isDeferred {
			later.Defer(deferred.Insert{Assumed: &assumption{conditions}, Rows: []driver.Write{write}})
		}
		return nil
	})
	return isDeferred, err
}

// An assumption is made for one write, so there is nothing to forget. Drivers compare assumptions, so pass a pointer.
type assumption struct{ reads []*driver.Read }

// Reads implements [deferred.Assumption].
func (a *assumption) Reads() []*driver.Read { return a.reads }

// Forget implements [deferred.Assumption].
func (*assumption) Forget() {}
