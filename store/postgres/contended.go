package postgres

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/contended"
	"github.com/jackc/pgx/v5"
)

var _ contended.Tx = (*guesser)(nil)

// contendedWait is how long a [contended.Tx] waits for a row. Other claims hold one for a few round trips at most. It is well below the
// server's deadlock_timeout, so that no other transaction is aborted in its place.
const contendedWait = 250 * time.Millisecond

var (
	setContendedWait = setting{"lock_timeout", strconv.FormatInt(lockMilliseconds(contendedWait), 10)}.set()

	// A server that can't get a large reply out to a frozen process is not idle, so TCP gets the same limit. On other systems than Linux,
	// the server would log each time that it can't set that.
	setContendedSettings = setOwnSettings +
		", CASE WHEN pg_catalog.version() LIKE '%linux%' THEN pg_catalog.set_config('tcp_user_timeout', $2::text, true) END"

		// The server evaluates the columns from left to right. So the first timeout is for the queues, and the second for the rows.
	enterQueues = "SELECT pg_catalog.set_config('lock_timeout', $1::text, true), " +
		"(SELECT pg_catalog.count(pg_catalog.pg_advisory_xact_lock(n)) FROM pg_catalog.unnest($2::bigint[]) n), " + setContendedWait

	// For the same reason, the state is that from before the change of the setting.
	stateBeforeEarlyUnlock = newStateQuery(", " + setting{"synchronous_commit", "off"}.set())
)

// LimitIdleTime implements [contended.Tx]. Pods that start together meet each other's locks, so the first attempt waits longer than
// usual. Otherwise the server would log a lock timeout for each.
func (g *guesser) LimitIdleTime(limit time.Duration) {
	g.isContended = true
	g.begin = beginOwn(max(g.wait, min(contendedWait, g.store.options.BusyTimeout)), min(limit, answerTimeout))
	g.begin[1].text = setContendedSettings
}

// Enqueue implements [contended.Tx] with advisory locks, which the server grants in the order of their requests.
func (g *guesser) Enqueue(names []string) {
	g.brief = true
	g.estimatesTime = true
	if len(names) > 0 {
		g.queued = append(g.queued, &statement{text: enterQueues, args: g.store.queueArguments(names)})
	}
}

// Reserve implements [driver.Tx]. A whole fleet can queue for the name of a contended transaction, which takes more than a moment.
func (g *guesser) Reserve(ctx context.Context, name string) error {
	if !g.isContended || g.wait != briefly {
		return g.transaction.Reserve(ctx, name)
	}
	g.queued = append(g.queued, &statement{text: enterQueues, args: g.store.queueArguments([]string{name})})
	return nil
}

// queueArguments returns those of enterQueues.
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
	g.queued = append(g.queued, g.store.texts.lockUnchanged(c, g.store.queueArguments(c.Queues)), g.store.texts.incrementIfAbsent(c))
}

// lockUnchanged returns the statement that enters the queues of a condition, locks its rows, and fails unless they meet it.
func (t *texts) lockUnchanged(c contended.Condition, queues []any) *statement {
	table, counter := c.Counter.Table, c.Counter.Set[0]
	given := append(table.All(), counter, counter)
	rows := shapeOf(c.Counter, c.Rows)
	made := t.text("lock unchanged", []shape{rows}, func(b *builder) *text {
		b.n = len(queues)
		list := b.list(columnsOf(table, given), rows)
		isInRange := fmt.Sprintf("x.%s BETWEEN w.c%d AND w.c%d", table.Columns[counter].Name, len(given)-2, len(given)-1)
		byKey := &driver.Query{Table: table, Equal: table.Key, Lock: true}
		scan, _ := b.scan(shape{of: byKey}, listed(table.Key), isUnchanged(table, c.Unchanged), isInRange)
		hasAll := fmt.Sprintf("(SELECT pg_catalog.count(*) FROM (%s) w CROSS JOIN LATERAL (SELECT 1 FROM %s) o) = %s", list, scan, b.parameter("bigint"))
		return &text{sql: enterQueues + ", " + assertion([]string{hasAll})}
	})
	return &statement{text: made.sql, args: append(lists(queues, table, given, c.Rows, rows), int64(c.Rows.Len()))}
}

// incrementIfAbsent returns the statement for the rest of a condition.
func (t *texts) incrementIfAbsent(c contended.Condition) *statement {
	shapes := []shape{shapeOf(c.Absent.Query, c.Absent.LookUps)}
	args := lists(nil, c.Absent.Table, c.Absent.Order(), c.Absent.LookUps, shapes[0])
	if c.Increments.Len() > 0 {
		shapes, args = appendWrites(shapes, args, []driver.Write{{Change: c.Counter, Rows: c.Increments}})
		shapes[1].increments = true
	}
	made := t.text("increment if absent", shapes, func(b *builder) *text {
		isAbsent := assertion([]string{"NOT EXISTS (SELECT 1 FROM " + b.find(shapes[0]) + ")"})
		if len(shapes) == 1 {
			return &text{sql: "SELECT " + isAbsent}
		}
		return &text{sql: b.change(shapes[1], isAbsent)}
	})
	return &statement{text: made.sql, args: args}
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
func (s *Store) commitUnlockingEarly(ctx context.Context, conn *pgx.Conn, statements []*statement, ownRow *driver.Read, told []string) error {
	ctx, cancel := patient(ctx)
	defer cancel()
	var state sessionState
	end := &statement{text: "COMMIT"}
	statements = append(statements, s.ask(stateBeforeEarlyUnlock, func(row []any) { state = s.noteState(row) }), end)
	if !s.expectsStandby.Load() {
		lock := s.texts.find(ownRow)
		statements = append(statements, &statement{text: "SELECT " + plannerSettings[lock.planning].set}, lock)
	}
	err := ownSession{conn}.run(ctx, statements...)
	switch {
	case end.tag != "COMMIT":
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
