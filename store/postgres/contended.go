package postgres

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/contended"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

var _ contended.Tx = (*guesser)(nil)

// The server evaluates the columns from left to right, so the state is that from before the change of the setting.
var stateBeforeEarlyUnlock = newStateQuery(", pg_catalog.set_config('synchronous_commit', 'off', true)")

// ExpectRivals implements [contended.Tx]. With the usual wait, the server would log a lock timeout for each lost race.
func (g *guesser) ExpectRivals() {
	g.lockWait = max(g.lockWait, min(pgsql.ContendedWait, g.store.options.BusyTimeout))
}

// Enqueue implements [contended.Tx] with advisory locks, which the server grants in the order of their requests.
func (g *guesser) Enqueue(names []string) {
	g.brief = true
	g.estimatesTime = true
	if len(names) > 0 {
		g.queued = append(g.queued, &pgsql.Statement{Text: pgsql.EnterQueues, Args: g.store.queueArguments(names)})
	}
}

// Reserve implements [driver.Tx]. A whole fleet can queue for the name of a contended transaction, which takes more than a moment.
func (g *guesser) Reserve(ctx context.Context, name string) error {
	if !g.needs.isContended || g.mode == waitFully {
		return g.transaction.Reserve(ctx, name)
	}
	g.queued = append(g.queued, &pgsql.Statement{Text: pgsql.EnterQueues, Args: g.store.queueArguments([]string{name})})
	return nil
}

// queueArguments returns those of pgsql.EnterQueues.
func (s *Store) queueArguments(names []string) []any {
	numbers := make([]int64, len(names))
	for i, name := range names {
		numbers[i] = s.lockNumberOf(name)
	}
	slices.Sort(numbers)
	return []any{formatTimeout(s.options.BusyTimeout), numbers}
}

// Require implements [contended.Tx]. It takes two statements, because only the second sees what was committed during the wait for the locks.
func (g *guesser) Require(c contended.Condition) {
	g.brief = true
	g.queued = append(g.queued, g.store.texts.LockUnchanged(c, g.store.queueArguments(c.Queues)), g.store.texts.IncrementIfAbsent(c))
}

// UnlockEarly implements [contended.Tx]. With a synchronous standby it does nothing: each commit would need a logical message to wait
// for the standby, and change data capture would get them all.
func (g *guesser) UnlockEarly(own *driver.Read) {
	if !g.store.expectsStandby.Load() {
		g.ownRow = own
	}
}

// commitUnlockingEarly is [Store.commit] for a transaction whose locks must not wait for the disk.
//
//  1. It commits asynchronously, which releases the locks.
//  2. In the same round trip, a second transaction locks ownRow, and commits synchronously. That writes WAL, and the
//     WAL is flushed in order, so the first commit is on disk when the second is. A logical message would do too, but
//     change data capture would get one for each claim. It is sent only if the row was taken.
//  3. If the server has got a synchronous standby meanwhile, [Store.flushWAL] follows, because a batch does not show whether its wait was cancelled.
//
// Any error after step 1 is an unknown outcome.
func (s *Store) commitUnlockingEarly(ctx context.Context, conn *pgx.Conn, statements []*pgsql.Statement, ownRow *driver.Read, told []string) error {
	ctx, cancel := patient(ctx)
	defer cancel()
	var state sessionState
	end := &pgsql.Statement{Text: "COMMIT"}
	lock := s.texts.Find(ownRow)
	statements = append(statements, s.ask(stateBeforeEarlyUnlock, func(row []any) { state = s.noteState(row) }), end)
	settings := &pgsql.Statement{Text: "SELECT " + flushAtCommit + ", " + pgsql.PlannerSettings[lock.Planning].Set}
	statements = append(statements, settings, lock)
	err := ownSession{conn}.run(ctx, statements...)
	switch {
	case end.Tag != "COMMIT":
		return failedCommit(conn, end, err)
	case err != nil:
		return &unknownError{err}
	case state.hasStandby, ownRow.Found.Len() == 0:
		err = s.flushWAL(ctx, conn, state.server)
	}
	if err == nil {
		s.tell(told)
	}
	return err
}
