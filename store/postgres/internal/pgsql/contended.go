package pgsql

import (
	"fmt"
	"strconv"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/contended"
)

// ContendedWait is how long a [contended.Tx] waits for a row. Other claims hold one for a few round trips at most. It is well below the
// server's deadlock_timeout, so that no other transaction is aborted in its place.
const ContendedWait = 250 * time.Millisecond

var setContendedWait = setting{"lock_timeout", strconv.FormatInt(ContendedWait.Milliseconds(), 10)}.set()

// EnterQueues takes a timeout and the numbers of advisory locks.
// The server evaluates the columns from left to right. So the first timeout is for the queues, and the second for the rows.
var EnterQueues = "SELECT pg_catalog.set_config('lock_timeout', $1::text, true), " +
	"(SELECT pg_catalog.count(pg_catalog.pg_advisory_xact_lock(n)) FROM pg_catalog.unnest($2::bigint[]) n), " + setContendedWait

// LockUnchanged returns the statement that enters the queues of a condition, locks its rows, and fails unless they meet it.
func (t *Texts) LockUnchanged(c contended.Condition, queues []any) *Statement {
	table, counter := c.Counter.Table, c.Counter.Set[0]
	given := append(table.All(), counter, counter)
	rows := shapeOf(c.Counter, c.Rows)
	made := t.text("lock unchanged", []shape{rows}, func(b *builder) *text {
		b.n = len(queues)
		list := b.list(columnsOf(table, given), rows)
		isInRange := fmt.Sprintf("x.%s BETWEEN w.v%d AND w.v%d", table.Columns[counter].Name, len(given)-2, len(given)-1)
		byKey := &driver.Query{Table: table, Equal: table.Key, Lock: true}
		scan, _ := b.scan(shape{of: byKey}, listed(table.Key), isUnchanged(table, c.Unchanged), isInRange)
		hasAll := fmt.Sprintf("(SELECT pg_catalog.count(*) FROM (%s) w CROSS JOIN LATERAL (SELECT 1 FROM %s) o) = %s", list, scan, b.parameter("bigint"))
		return &text{sql: EnterQueues + ", " + assertion([]string{hasAll})}
	})
	return &Statement{Text: made.sql, Args: append(lists(queues, table, given, c.Rows, rows), int64(c.Rows.Len()))}
}

// IncrementIfAbsent returns the statement for the rest of a condition.
func (t *Texts) IncrementIfAbsent(c contended.Condition) *Statement {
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
	return &Statement{Text: made.sql, Args: args}
}
