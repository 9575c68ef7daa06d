package pgsql

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/contended"
	"github.com/countersign/countersign/store/internal/deferred"
)

// # Statements
//
// The methods of [Texts] in this file turn the engine's reads and writes into a [Statement], each in the same steps:
//
//  1. The method reduces each read or write to its [shape], which has all that the SQL text depends on.
//  2. It appends the values to the arguments: one for each column of a single row, or an array for each column of
//     several.
//  3. It takes the text for those shapes from the cache. texts.go builds a text that is missing, and numbers its
//     parameters in the same order.
//
// So the number of rows does not change a text, and a connection prepares only a few statements.

// A Statement is SQL text with its arguments. Running it fills in its result fields: Row, Tag and Done.
type Statement struct {
	Text  string
	Args  []any
	Types []driver.Type // the types of the result columns; nil if the statement returns no rows

	isWrite    bool     // the statement does nothing but write rows of the library's tables
	isDeferred bool     // the statement is an optimistic insert from [Texts.DeferredInsert]
	Planning   Planning // the query planner settings that make the statement use the intended indexes
	// restoring is an alternative to Text that also restores the user's planner settings, or "" if there is none.
	restoring string
	// Carrier is set if the statement is a SELECT that can also change planner settings, in extra columns. It has the
	// SQL texts that do so.
	Carrier *Carrier

	OnRow func(row []any) // is called for each result row; may be nil

	Batch any // the work that a [Placeholder] stands for; nil in other statements

	Row  []any  // the last row that the statement has returned
	Tag  string // the server's command tag, if Types is nil
	Done bool   // the server has run the statement without an error
}

// Placeholder returns a statement without a text, which keeps the place of batch among buffered statements. Replace it
// before they are sent. hasDeferredInserts is the result of [IsDeferredInsert].
func Placeholder(batch any, hasDeferredInserts bool) *Statement {
	return &Statement{Batch: batch, isWrite: true, isDeferred: hasDeferredInserts}
}

// IsPlaceholder reports whether s comes from [Placeholder].
func IsPlaceholder(s *Statement) bool { return s.Batch != nil }

// IsWrite reports whether the statement does nothing but write rows of the library's tables.
func (s *Statement) IsWrite() bool { return s.isWrite }

// Keep copies the statement's byte arguments, so that it can be sent after the caller has reused their memory.
func (s *Statement) Keep() {
	for i, arg := range s.Args {
		switch arg := arg.(type) {
		case []byte:
			s.Args[i] = slices.Clone(arg)
		case [][]byte:
			for j := range arg {
				arg[j] = slices.Clone(arg[j])
			}
		}
	}
}

// Number returns the result of a statement that has returned one integer, or 0 for NULL.
func (s *Statement) Number() int64 {
	n, _ := s.Row[0].(int64)
	return n
}

// Find returns one SELECT that runs all the reads. When it runs, each result row is added to the Found field of the
// read that it belongs to.
func (t *Texts) Find(reads ...*driver.Read) *Statement {
	shapes := make([]shape, 0, MaxShapes) // a constant capacity keeps the slice on the stack
	args := make([]any, 0, 2*len(reads))
	for i, r := range reads {
		r.Found = driver.Rows{Width: len(r.Shown())}
		shapes = append(shapes, shapeOf(r.Query, r.LookUps))
		shapes[i].top = r.Limit == 1
		args = appendArgs(args, r.Table, r.Order()[:r.Equal+r.After], r.LookUps, shapes[i])
		shapes[i].bounded = IsBounded(r)
		if shapes[i].bounded {
			args = appendArgs(args, r.Table, r.Order()[r.Equal:r.Equal+1], boundsOf(r), shapes[i])
		}
		if !r.Single() && !shapes[i].top {
			if r.Limit > 0 {
				args = append(args, int64(r.Limit))
			} else {
				args = append(args, nil) // no limit
			}
		}
	}
	made := t.reads(shapes)
	return &Statement{Text: made.sql, Args: args, Types: made.types, Planning: made.planning, restoring: made.restoring, OnRow: func(row []any) {
		n := row[0].(int64)
		found := reads[n].Add()
		for i, position := range made.positions[n] {
			found[i] = row[position]
		}
	}}
}

// boundsOf returns the upper bounds of r's index range scans, one for each search key in r.LookUps. It takes integer
// bounds from r.Until, and text bounds from r.Below.
func boundsOf(r *driver.Read) driver.Rows {
	bounds := driver.Rows{Width: 1}
	for _, until := range r.Until {
		bounds.Add()[0] = until
	}
	for _, below := range r.Below {
		bounds.Add()[0] = below
	}
	return bounds
}

// IsBounded reports whether the SQL for the read r ends its index scans at the upper bounds in r.Until or r.Below.
//
// A read that waits for row locks ignores its bounds. Its search keys are sorted to avoid deadlocks, and so no longer
// line up with the bounds.
func IsBounded(r *driver.Read) bool {
	return (r.Until != nil || r.Below != nil && !slices.Contains(r.Below, "")) && (!r.Lock || r.Skip)
}

// Write returns one statement that does all the writes. The writes don't see each other's rows.
func (t *Texts) Write(writes []driver.Write) *Statement {
	shapes, args := appendWrites(nil, nil, writes)
	made := t.writes(shapes)
	return &Statement{Text: made.sql, Args: args, isWrite: true, Planning: made.planning}
}

// appendWrites adds writes to a statement that is being built. For each write, it appends the structure of its SQL to
// shapes, and its parameter values to args.
func appendWrites(shapes []shape, args []any, writes []driver.Write) ([]shape, []any) {
	shapes = slices.Grow(shapes, len(writes))
	for _, w := range writes {
		s := shapeOf(w.Change, w.Rows)
		shapes = append(shapes, s)
		args = slices.Grow(args, w.Width)
		args = appendArgs(args, w.Table, w.Given(), w.Rows, s)
	}
	return shapes, args
}

// deferredArgs is the initial capacity of the argument list in [Texts.DeferredInsert] and [Texts.TriedInsert].
const deferredArgs = 64

var (
	verdictTypes   = []driver.Type{driver.Integer}
	notifyingTypes = []driver.Type{driver.Integer, driver.Text}
)

// DeferredInsert returns an optimistic INSERT, which trusts cached rows such as the job's kind and queue. The statement
// fails with [WrongAssumption] if one of those rows has changed in the database. If the optional query insert.Unless
// finds a duplicate, the statement writes nothing and returns 0.
func (t *Texts) DeferredInsert(insert deferred.Insert) *Statement {
	st := &Statement{Args: make([]any, 0, deferredArgs), isWrite: true, isDeferred: true}
	shapes := make([]shape, 0, MaxShapes) // a constant capacity keeps the slice on the stack
	shapes, st.Args = appendChecks(shapes, st.Args, expected, insert.Assumed.Reads()...)
	if insert.Unless != nil {
		st.Args = append(st.Args, insert.Unless.Erased)
		shapes, st.Args = appendChecks(shapes, st.Args, unless, insert.Unless.Read)
		st.Types = verdictTypes
	}
	checks := len(shapes)
	shapes, st.Args = appendWrites(shapes, st.Args, insert.Rows)
	for i := range shapes[checks:] {
		shapes[checks+i].role = conditional
	}
	made := t.writes(shapes)
	st.Text, st.Planning, st.restoring = made.sql, made.planning, made.restoring
	return st
}

// TriedInsert returns the conditional insert for [deferred.Comparer.Try]. The statement writes nothing if a cached row
// that the insert relies on has changed, or if the first new row's key exists already. It returns rows only if it has
// written. notify is empty, or has the arguments of [TryNotify], whose result is then the second column.
func (t *Texts) TriedInsert(insert deferred.Insert, notify ...any) *Statement {
	shapes, args := make([]shape, 0, MaxShapes), make([]any, 0, deferredArgs) // shapes stays on the stack
	if insert.Assumed != nil {
		shapes, args = appendChecks(shapes, args, expected, insert.Assumed.Reads()...)
	}
	checks := len(shapes)
	shapes, args = appendWrites(shapes, args, insert.Rows)
	how, types := "try", verdictTypes
	if len(notify) > 0 {
		how, types = "try and notify", notifyingTypes
		args = append(args, notify...)
	}
	made := t.text(how, shapes, func(b *builder) *text { return b.try(shapes[:checks], shapes[checks:], len(notify) > 0) })
	return &Statement{
		Text: made.sql, Args: args, Types: types, isWrite: true, Planning: made.planning, restoring: made.restoring,
	}
}

// InsertIfNew returns an INSERT of one row that does nothing if a unique key of that row exists. [HasInserted] has the
// result.
func (t *Texts) InsertIfNew(w driver.Write) *Statement {
	shapes := []shape{shapeOf(w.Change, w.Rows)}
	made := t.text("insert if new", shapes, func(b *builder) *text {
		return &text{sql: b.change(shapes[0], "") + " ON CONFLICT DO NOTHING"}
	})
	return &Statement{Text: made.sql, Args: w.Values, isWrite: true}
}

// HasInserted reports whether a statement from [Texts.InsertIfNew] has inserted its row. It works only on pgx.
func HasInserted(s *Statement) bool { return s.Tag == "INSERT 0 1" }

// appendChecks adds one precondition for each read to an INSERT that is being built. It appends the structure of the
// read's SQL to shapes, and its parameter values to args.
//
// The parameter as selects the kind of precondition: that a cached row is unchanged, or that no duplicate exists.
func appendChecks(shapes []shape, args []any, as role, reads ...*driver.Read) ([]shape, []any) {
	for _, r := range reads {
		shapes = append(shapes, shape{of: r.Query, scalars: oneRow, top: true, role: as})
		args = append(args, r.Found.Values...)
		args = append(args, r.LookUps.Values...)
	}
	return shapes, args
}

// IsDeferredInsert reports whether s is an optimistic insert from [Texts.DeferredInsert], which fails if a cached row
// that it relies on has changed.
func IsDeferredInsert(s *Statement) bool { return s.isDeferred }

// ContendedWait is how long a transaction that competes for rows, such as a claim, waits for a row lock. Other claims
// hold such a lock for a few round trips at most. The wait is well below the server's deadlock_timeout, so that in a
// deadlock the claim gives up before the server aborts another transaction.
const ContendedWait = 250 * time.Millisecond

var setContendedWait = setting{"lock_timeout", strconv.FormatInt(ContendedWait.Milliseconds(), 10)}.set()

// EnterQueues is the SQL that makes competing transactions, such as claims, run in their order of arrival. It takes the
// advisory locks $2, and waits up to $1 milliseconds for each. It then sets lock_timeout to [ContendedWait]. This order
// relies on the server evaluating columns from left to right.
var EnterQueues = "SELECT pg_catalog.set_config('lock_timeout', $1::text, true), " +
	"(SELECT pg_catalog.count(pg_catalog.pg_advisory_xact_lock(n)) FROM pg_catalog.unnest($2::bigint[]) n), " + setContendedWait

// LockUnchanged returns a statement that locks rows, and fails if they differ from the caller's copies in c.Rows. It
// compares the columns c.Unchanged. It also checks that each row's counter column is between the minimum and maximum
// given in c.Rows.
//
// The statement first takes advisory locks, like [EnterQueues]. queues has the timeout and the keys of those locks.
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
	return &Statement{Text: made.sql, Args: append(appendArgs(queues, table, given, c.Rows, rows), int64(c.Rows.Len()))}
}

// IncrementIfAbsent returns a statement that adds c.Increments to a counter column of the table c.Counter.Table. The
// statement fails if the query c.Absent finds a row. Lock the rows to be updated first, with [Texts.LockUnchanged].
func (t *Texts) IncrementIfAbsent(c contended.Condition) *Statement {
	shapes := []shape{shapeOf(c.Absent.Query, c.Absent.LookUps)}
	args := appendArgs(nil, c.Absent.Table, c.Absent.Order(), c.Absent.LookUps, shapes[0])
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

// Guess returns the statement for an optimistic write. If all rows listed in same are unchanged in the database, the
// statement does the writes and returns 1. Otherwise it writes nothing and returns 0.
func (t *Texts) Guess(same []driver.Same, writes []driver.Write) *Statement {
	shapes, args := make([]shape, 0, MaxShapes), make([]any, 0, 32)
	for _, s := range same {
		table := t.same(s)
		shapes = append(shapes, shapeOf(table, s.Rows))
		args = appendArgs(args, s.Table, s.Table.All()[:table.compared], s.Rows, shapes[len(shapes)-1])
	}
	shapes, args = appendWrites(shapes, args, writes)
	made := t.guesses(shapes)
	return &Statement{Text: made.sql, Args: args, Types: made.types, Planning: made.planning}
}

// same returns the key under which t caches the SQL for s, a check that some rows are unchanged. The cache compares
// keys by pointer, so same returns one shared pointer for all checks that need the same SQL.
func (t *Texts) same(s driver.Same) *sameTable {
	table := sameTable{s.Table, s.Lock, cmp.Or(s.Compared, len(s.Table.Columns))}
	kept, _ := t.made.LoadOrStore(table, &table)
	return kept.(*sameTable)
}

// Locking returns a copy of q that locks its rows. Each q always gets the same pointer, because the cache of SQL texts
// uses that pointer as a key.
func (t *Texts) Locking(q *driver.Query) *driver.Query {
	locked := *q
	locked.Lock = true
	kept, _ := t.made.LoadOrStore(q, &locked)
	return kept.(*driver.Query)
}

// DeleteAll returns the statement that deletes the rows whose keys begin with key, and counts them.
func (t *Texts) DeleteAll(table *driver.Table, key []any) *Statement {
	made := t.deletion(table, len(key))
	return &Statement{Text: made.sql, Args: key, Types: made.types, Planning: made.planning}
}

// MaxShapes is how many reads or writes one statement can have.
const MaxShapes = 16

// A shape has everything about one read or write that its SQL text depends on, and none of its values. Shapes are the
// keys of the cache of SQL texts.
type shape struct {
	of any // what is read or written: a *driver.Query, *driver.Change or *driver.Table
	// scalars are the columns that are sent as one parameter value for all rows. Each other column is sent as an array,
	// with an element for each row.
	scalars columnSet
	top     bool // the query ends with LIMIT 1
	// bounded says that the query takes an extra parameter: the upper bound at which each index scan stops.
	bounded bool
	// role says whether this part of a conditional INSERT checks a cached row, looks for a duplicate, or inserts. It is
	// 0 in other statements.
	role role

	increments bool // the UPDATE sets its first column to "column + value" instead of "value"
}

// shapeOf returns the key under which the SQL text of one read or write is cached. The parameter of is that read or
// write, such as a *driver.Query, and r has its parameter values. The key depends on r because a column can be sent as
// an array or as a single value.
func shapeOf(of any, r driver.Rows) shape {
	s := shape{of: of}
	c, isChange := of.(*driver.Change)
	if r.Len() == 1 {
		s.scalars = oneRow
	} else if isChange && c.Kind != driver.Delete && r.Len() >= manyRows {
		for column, first := range r.Row(0) {
			_, varies := first.([]byte) // byte slices can't be compared with !=, so they count as varying
			for i := column; i < len(r.Values) && !varies; i += r.Width {
				varies = r.Values[i] != first
			}
			if !varies {
				s.scalars |= 1 << column
			}
		}
	}
	return s
}

// manyRows is the number of rows from which an INSERT or UPDATE sends a constant column as one value, not an array.
// Smaller writes don't, because each combination of constant columns needs its own prepared statement.
const manyRows = 64

// lookUpColumns returns the columns that the query's WHERE clause compares with parameters, in the parameters' order. A
// column with both a lower and an upper bound appears twice, with the upper bound last.
func (s shape) lookUpColumns() []driver.Column {
	q := s.of.(*driver.Query)
	columns := columnsOf(q.Table, q.Order()[:q.Equal+q.After])
	if s.bounded {
		columns = append(columns, columns[q.Equal])
	}
	return columns
}

// A columnSet is a set of column positions, with one bit for each.
type columnSet uint64

// oneRow is the value of shape.scalars for a read or write with only one row of parameters. Each column is then sent as
// a single value, because an array would cost the server a function scan.
const oneRow = ^columnSet(0)

func (s columnSet) has(column int) bool { return s&(1<<column) != 0 }

// A role says what one read or write does in the statement of a conditional insert: check a cached row, look for a
// duplicate, or insert.
type role uint8

const (
	expected role = iota + 1 // a query that checks that a row still equals this process's cached copy
	// unless marks a subquery that looks for a duplicate row, and cancels the insert if it finds one. It must follow
	// all subqueries that check cached rows.
	unless
	conditional // an insert that runs only if cached rows are unchanged and no duplicate is found
)

// appendArgs appends the values of r to args, column by column: a single value for the columns in s.scalars, and an
// array for each of the others.
func appendArgs(args []any, t *driver.Table, columns []int, r driver.Rows, s shape) []any {
	for i, column := range columns {
		switch c := t.Columns[column]; {
		case s.scalars.has(i):
			args = append(args, r.Values[i])
		case c.Type == driver.Integer:
			args = append(args, arrayOf(r, i, func(b []byte, v int64) []byte { return strconv.AppendInt(b, v, 10) }))
		case c.Type == driver.Text:
			args = append(args, arrayOf(r, i, AppendQuoted))
		default:
			all := make([][]byte, r.Len())
			for n := range all {
				all[n], _ = r.Row(n)[i].([]byte) // nil stands for NULL
			}
			args = append(args, all)
		}
	}
	return args
}

// arrayOf returns one column of r as a query argument of an array type. That is normally an array literal, because pgx
// takes much longer to encode a slice. If the array needs a NULL, arrayOf returns a slice of pointers instead, because
// NULL in a literal depends on the setting array_nulls.
func arrayOf[V any](r driver.Rows, column int, appendValue func([]byte, V) []byte) any {
	n := r.Len()
	for column > 0 && n > 0 && r.Row(n - 1)[column] == nil { // drop trailing NULLs: unnest pads shorter arrays
		n--
	}
	buffer := literalBuffers.Get().(*[]byte)
	defer literalBuffers.Put(buffer)
	b := (*buffer)[:0]
	b = append(b, '{')
	for i := range n {
		v, ok := r.Row(i)[column].(V)
		if !ok {
			return optionals[V](r, column)
		}
		if i > 0 {
			b = append(b, ',')
		}
		b = appendValue(b, v)
	}
	b = append(b, '}')
	*buffer = b
	return string(b)
}

// literalBuffers has the buffers in which [arrayOf] builds literals, so that only the finished text is allocated.
var literalBuffers = sync.Pool{New: func() any { return new([]byte) }}

// optionals returns column i of r as a slice of pointers, in which nil stands for NULL.
func optionals[V any](r driver.Rows, i int) []*V {
	all := make([]*V, r.Len())
	for n := range all {
		if v, ok := r.Row(n)[i].(V); ok {
			all[n] = &v
		}
	}
	return all
}

// AppendQuoted appends s to b, quoted and escaped as an element of a Postgres array literal.
func AppendQuoted(b []byte, s string) []byte {
	b = append(b, '"')
	for {
		i := strings.IndexAny(s, `"\`)
		if i < 0 {
			return append(append(b, s...), '"')
		}
		b = append(append(b, s[:i]...), '\\', s[i])
		s = s[i+1:]
	}
}
