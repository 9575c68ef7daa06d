package postgres

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/contended"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

var _ contended.Tx = (*guesser)(nil)

var (
	// A server that can't get a large reply out to a frozen process is not idle, so TCP gets the same limit. On other systems than Linux,
	// the server would log each time that it can't set that.
	setContendedSettings = setOwnSettings +
		", CASE WHEN pg_catalog.version() LIKE '%linux%' THEN pg_catalog.set_config('tcp_user_timeout', $2::text, true) END"

	// The server evaluates the columns from left to right, so the state is that from before the change of the setting.
	stateBeforeEarlyUnlock = newStateQuery(", pg_catalog.set_config('synchronous_commit', 'off', true)")
)

// LimitIdleTime implements [contended.Tx]. Pods that start together meet each other's locks, so the first attempt waits longer than
// usual. Otherwise the server would log a lock timeout for each.
func (g *guesser) LimitIdleTime(limit time.Duration) {
	g.isContended = true
	g.begin = beginOwn(max(g.wait, min(pgsql.ContendedWait, g.store.options.BusyTimeout)), min(limit, answerTimeout))
	g.begin[1].Text = setContendedSettings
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
	if !g.isContended || g.wait != briefly {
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
	return []any{strconv.FormatInt(lockMilliseconds(s.options.BusyTimeout), 10), numbers}
}

// Require implements [contended.Tx]. It takes two statements, because only the second sees what was committed during the wait for the locks.
func (g *guesser) Require(c contended.Condition) {
	g.brief = true
	g.queued = append(g.queued, g.store.texts.LockUnchanged(c, g.store.queueArguments(c.Queues)), g.store.texts.IncrementIfAbsent(c))
}

// UnlockEarly implements [contended.Tx].
func (g *guesser) UnlockEarly(own *driver.Read) { g.ownRow = own }

// commitUnlockingEarly is [Store.commit] for a transaction whose locks must not wait for the disk or for a standby.
//
//  1. It commits asynchronously, which releases the locks.
//  2. In the same round trip, a second transaction locks ownRow, and commits as usual. That writes WAL, and the WAL is flushed in
//     order, so the first commit is on disk when the second is. A logical message would do too, but change data capture would get one
//     for each claim. It is sent only if the row was taken.
//  3. With a synchronous standby, [Store.flushWAL] replaces step 2, because a batch does not show whether its wait was cancelled.
//
// Any error after step 1 is an unknown outcome.
func (s *Store) commitUnlockingEarly(ctx context.Context, conn *pgx.Conn, statements []*pgsql.Statement, ownRow *driver.Read, told []string) error {
	ctx, cancel := patient(ctx)
	defer cancel()
	var state sessionState
	end := &pgsql.Statement{Text: "COMMIT"}
	statements = append(statements, s.ask(stateBeforeEarlyUnlock, func(row []any) { state = s.noteState(row) }), end)
	if !s.expectsStandby.Load() {
		lock := s.texts.Find(ownRow)
		statements = append(statements, &pgsql.Statement{Text: "SELECT " + pgsql.PlannerSettings[lock.Planning].Set}, lock)
	}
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
