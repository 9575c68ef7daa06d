package postgres

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/deferred"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// # Enqueueing at SERIALIZABLE
//
// At SERIALIZABLE, a look-up takes a predicate lock on a whole page of its index. Two transactions that each look up a
// job's id or a message's key, and then insert one, would abort each other although they share no row. A tried insert
// reads no such index. Other requests that enqueue ask the driver to avoid these locks, and it then reads in two steps:
//
//  1. A second connection, at READ COMMITTED, finds the addresses of the rows. A row that it misses counts as absent,
//     which the unique index confirms when the request inserts it.
//  2. The transaction reads the rows at those addresses, which locks no index.
//
// A query for a range, such as that for a queue's highest job number, takes only the first step.
//
// The transaction reads in the ordinary way if it can't see a row at its address, because that row has changed since
// the snapshot. It also does if there is no second connection, and when the request or its handler runs again.

var _ deferred.PredicateLocker = (*transaction)(nil)

// CanAvoidPredicateLocks implements [deferred.PredicateLocker]. The library's own transactions take none. For the
// clock, see [transaction.canSkipRead].
func (t *transaction) CanAvoidPredicateLocks() bool {
	return t.snapshot != nil && t.store.options.Clock == nil
}

// AvoidPredicateLocks implements [deferred.PredicateLocker].
func (t *transaction) AvoidPredicateLocks(tables ...*driver.Table) {
	if !t.isRepeated && (t.body == nil || !t.body.isRepeated) {
		t.unlockedTables = tables
	}
}

// readWithoutPredicateLocks runs those of the reads that must take no predicate locks, and returns the others.
func (t *transaction) readWithoutPredicateLocks(ctx context.Context, reads []*driver.Read) (others []*driver.Read, _ error) {
	if len(t.unlockedTables) == 0 || t.wrote || !t.mayBeSerializable() || t.canUseSideConnForAll(reads) {
		return reads, nil
	}
	var chosen []*driver.Read
	for _, r := range reads {
		if hasLookUps(r) && slices.Contains(t.unlockedTables, r.Table) && (!r.Lock || r.Single() && !r.Skip) {
			chosen = append(chosen, r)
		} else {
			others = append(others, r)
		}
	}
	if len(chosen) == 0 {
		return reads, nil
	}
	if t.snapshot.server == 0 { // the queued statements ask for the isolation level
		if err := t.run(ctx); err != nil {
			return nil, err
		}
	}
	if !t.snapshot.isSerializable {
		return reads, nil
	}

	located := make([]driver.Rows, len(chosen))
	if t.queryOnSideConn(ctx, sideConnTimeout, t.locateAll(chosen, located)...) != nil {
		t.unlockedTables = nil
		return reads, nil //nolint:nilerr // the ordinary reads have the same results
	}
	for i, r := range chosen {
		if located[i].Len() == 0 {
			continue
		}
		if err := t.readAt(ctx, r, located[i]); err != nil {
			return nil, err
		}
		if r.Found.Len() < located[i].Len() {
			others = append(others, r)
		}
	}
	return others, nil
}

// locateAll returns the statements for the second connection. Those for unique keys fill in located, which has an
// element for each read. The others fill in their reads.
func (t *transaction) locateAll(reads []*driver.Read, located []driver.Rows) []*pgsql.Statement {
	statements := make([]*pgsql.Statement, len(reads))
	for i, r := range reads {
		if !r.Single() {
			statements[i] = t.store.texts.Find(r)
			continue
		}
		if r.Lock {
			sortLookUps(r)
		}
		r.Found = driver.Rows{Width: len(r.Shown())}
		statements[i] = t.store.texts.Locate(r, &located[i])
	}
	return statements
}

// readAt runs r in the transaction, on the rows that the second connection has located.
func (t *transaction) readAt(ctx context.Context, r *driver.Read, located driver.Rows) error {
	st := t.store.texts.FindAt(r, located)
	if !r.Lock {
		return t.run(ctx, st)
	}
	before, after := t.body.beforeLock(r)
	if err := t.run(ctx, append(append(before, st), after...)...); err != nil {
		return err
	}
	t.body.afterLock(r)
	t.locked = true
	return nil
}

// mayBeSerializable reports whether the user's transaction is SERIALIZABLE. Before its first round trip, it goes by the
// store's earlier transactions, so that programs which never use that level don't pay a round trip to ask.
func (t *transaction) mayBeSerializable() bool {
	s := t.store
	switch {
	case t.snapshot.server != 0:
		return t.snapshot.isSerializable
	case t.body != nil:
		return s.hasSeenSerializable.Load() && s.expectsSnapshot.Load()
	}
	return s.hasSeenSerializable.Load() || !s.hasSeenCallersTx.Load()
}
