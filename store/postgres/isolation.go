package postgres

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

func checkIsolation(level pgx.TxIsoLevel) error {
	switch level {
	case "", pgx.ReadUncommitted, pgx.ReadCommitted, pgx.RepeatableRead, pgx.Serializable:
		return nil
	}
	return &countersign.MalformedError{Field: "isolation", Reason: "is none of pgx's isolation levels"}
}

// The engine expects to see all that was committed before it got its locks. Above READ COMMITTED, a user's
// transaction reads an older snapshot. The server closes most of that gap: it refuses to lock or
// change a row that has changed since, and to insert a key that exists. What remains is a decision that
// rests on an absent row, which may have been written and pruned since. So such a request also reads
// on a second connection.

// isPinned reports whether a read must stay in the transaction, to agree with what that has written or read.
func (s *snapshot) isPinned(r *driver.Read) bool {
	_, changed := s.changes[r.Table]
	return changed || s.shown[r.Table]
}

// mayHaveSnapshot reports whether InTx's transaction is above READ COMMITTED. Before its first round trip, it goes by
// the previous InTx.
func (t *transaction) mayHaveSnapshot() bool {
	if t.snapshot.server == 0 {
		return t.store.expectsSnapshot.Load()
	}
	return t.snapshot.hasSnapshot
}

// sideConnTimeout is how long a read waits for a second connection if it can do without. Behind a pooler,
// users' transactions can hold all that the server has. A snapshot of this age is too young to miss a
// record that was written and pruned.
const sideConnTimeout = time.Second

var (
	errOldSnapshot = errors.New("postgres: another transaction has committed what this one's snapshot does not show")
	errOtherServer = errors.New("postgres: a second connection leads to another server")
)

// readOnSideConn reads what is committed now, outside of the transaction.
func (t *transaction) readOnSideConn(ctx context.Context, limit time.Duration, reads []*driver.Read) error {
	return t.queryOnSideConn(ctx, limit, t.store.texts.Find(reads...))
}

// queryOnSideConn is [transaction.readOnSideConn] for statements.
func (t *transaction) queryOnSideConn(ctx context.Context, limit time.Duration, queries ...*pgsql.Statement) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	conn, err := t.store.shared.reading.Acquire(ctx)
	if err != nil {
		return err
	}
	defer conn.Release()
	var state sessionState
	statements := append([]*pgsql.Statement{{Text: beginReadCommitted}, t.store.askState(&state)}, queries...)
	err = pgxSession{conn}.run(ctx, append(statements, &pgsql.Statement{Text: "COMMIT"})...)
	if err == nil && state.server != t.snapshot.server {
		t.store.shared.reading.Reset()
		return errOtherServer
	}
	return err
}

// checkSnapshot fails the transaction if the request rests on an absent row, and its look-ups by key
// would find something else now.
func (t *transaction) checkSnapshot(ctx context.Context, reads []*driver.Read) error {
	if t.snapshot == nil || !t.snapshot.hasSnapshot || !t.reliesOnAbsence {
		return nil
	}
	var old, fresh []*driver.Read
	for _, r := range reads {
		if r.Single() && !t.snapshot.changes[r.Table] {
			old = append(old, r)
			fresh = append(fresh, &driver.Read{Query: r.Query, LookUps: r.LookUps})
		}
	}
	if len(old) == 0 {
		return nil
	}
	if time.Since(t.snapshot.began) < sideConnTimeout {
		if t.readOnSideConn(ctx, sideConnTimeout, fresh) != nil {
			return nil //nolint:nilerr // see sideConnTimeout
		}
	} else if err := t.readOnSideConn(ctx, t.store.options.BusyTimeout, fresh); err != nil {
		t.failed = &store.UnavailableError{Reason: "the transaction's snapshot can't be checked on a second connection: " + err.Error()}
		return t.failed
	}
	for i, r := range old {
		if err := t.compare(ctx, r, fresh[i]); err != nil {
			return err
		}
	}
	return nil
}

func (t *transaction) compare(ctx context.Context, old, fresh *driver.Read) error {
	known := slices.Collect(slices.Chunk(old.Found.Values, old.Found.Width))
	differs := false
	for row := range slices.Chunk(fresh.Found.Values, fresh.Found.Width) {
		differs = differs || !slices.ContainsFunc(known, func(k []any) bool { return reflect.DeepEqual(k, row) })
	}
	switch {
	case fresh.Found.Len() > old.Found.Len():
		t.failed = &store.BusyError{Err: &driver.ExistsError{Table: old.Table.Name, Err: errOldSnapshot}}
		return t.failed
	case differs: // the lock fails unless this transaction has made the difference itself
		return t.run(ctx, t.store.texts.Find(&driver.Read{Query: t.store.texts.Locking(old.Query), LookUps: old.LookUps}))
	}
	return nil
}

// conflictsBeforePriority is how many conflicts a body loses before it gets priority. Above READ COMMITTED,
// whoever waits for a row loses, so a body could lose to newer ones for ever.
const conflictsBeforePriority = 3

// takePriority waits until no other body of the store has priority. New bodies then wait until release
// is called. Priority only saves runs, so after a while the caller goes on without it.
func (s *Store) takePriority(ctx context.Context) (release func()) {
	select {
	case s.priority <- struct{}{}:
		return func() { <-s.priority }
	case <-ctx.Done():
	case <-time.After(s.options.BusyTimeout / 4):
	}
	return func() {}
}
