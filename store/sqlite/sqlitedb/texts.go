package sqlitedb

import (
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"sync"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/sqlite/internal/steps"
)

// maxRows is how many rows one statement takes. A statement is prepared once for each
// number of rows that occurs, so this also bounds how many there are.
const maxRows = 32

// The statistics that a user has collected stay in the file while its tables grow. If they say that a table is tiny, the planner
// reads all of it for a list of keys. So a statement names its index. That is no help for a list in a DELETE or an UPDATE, and a key of
// one integer has no index with a name. Those take one row at a time, for which the planner doesn't look at statistics.
//
// One case is left: the pages of a whole table with such a key, as for an export, can each be searched from the table's beginning.

// lookUpsAtOnce returns how many of n look-ups one statement takes.
func lookUpsAtOnce(q *driver.Query, n int) int {
	switch {
	case q.Merged:
		return max(n, 1)
	case q.Single() && (q.Index != nil || !hasIntegerKey(q.Table)):
		return maxRows
	}
	return 1
}

// rowsAtOnce returns how many rows one statement writes.
func rowsAtOnce(c *driver.Change) int {
	if c.Kind == driver.Delete || c.Kind == driver.Update {
		return 1
	}
	return maxRows
}

func hasIntegerKey(t *driver.Table) bool { return t.Key == 1 && t.Columns[0].Type == driver.Integer }

// indexedBy returns the clause that names an index. nil is the primary key.
func indexedBy(t *driver.Table, x *driver.Index) string {
	switch {
	case x != nil:
		return " INDEXED BY {p}" + x.Name
	case hasIntegerKey(t):
		return ""
	}
	return " INDEXED BY sqlite_autoindex_{p}" + t.Name + "_1"
}

// opaque is a parameter whose value the planner does not look at. SQLite 3.54 plans for the value in "column = ?", and compiles the
// statement again each time that is or was 0 or 1, as the phase of a ready job is.
const opaque = "+?"

// texts are the statements for the queries and changes of the engine. Each text is made
// once.
type texts struct {
	prefix string
	lock   string // a write that changes nothing: it takes the write lock
	made   sync.Map

	setFence string // empty unless the file has a fence: see fence.go
}

func newTexts(prefix string) *texts {
	return &texts{prefix: prefix, lock: steps.WithPrefix(`UPDATE {p}owners SET fence = fence WHERE owner_key = -1`, prefix)}
}

type textKey struct {
	of   any // *driver.Query or *driver.Change
	rows int
}

func (t *texts) text(of any, rows int, build func() string) string {
	key := textKey{of, rows}
	if text, ok := t.made.Load(key); ok {
		return text.(string)
	}
	text := steps.WithPrefix(build(), t.prefix)
	t.made.Store(key, text)
	return text
}

// query returns the statement for n look-ups. Only one that finds single rows, or merges
// them, takes more than one.
func (t *texts) query(q *driver.Query, n int) string {
	return t.text(q, n, func() string {
		if q.Single() {
			return singleText(q, n)
		}
		one := "SELECT " + names(q.Table, q.Shown(), "x.") + " FROM {p}" + q.Table.Name + " x" + rangeText(q)
		order := q.Order()[q.Equal:]
		if len(order) == 0 {
			order = q.Order()
		}
		var by []string
		for _, c := range order {
			column := "x." + q.Table.Columns[c].Name
			if n > 1 { // of a compound statement: the place in the result
				column = fmt.Sprint(slices.Index(q.Shown(), c) + 1)
			}
			if q.Descending {
				column += " DESC"
			}
			by = append(by, column)
		}
		const most = 256 // SQLite allows 500 terms in a compound statement
		all := one + strings.Repeat(" UNION ALL "+one, min(n, most)-1)
		if n > most { // it is padded, so these are groups of the same size
			all = "SELECT * FROM (" + all + ")"
			all += strings.Repeat(" UNION ALL "+all, n/most-1)
		}
		return all + " ORDER BY " + strings.Join(by, ", ")
	})
}

func singleText(q *driver.Query, n int) string {
	table, shown := "{p}"+q.Table.Name+" x"+indexedBy(q.Table, q.Index), names(q.Table, q.Shown(), "x.")
	if n == 1 {
		return "SELECT " + shown + " FROM " + table + " WHERE " + equals(q.Table, q.Order(), opaque)
	}
	// CROSS JOIN keeps the list on the outside, so that each row is one look-up.
	return fmt.Sprintf("SELECT %s FROM (VALUES %s) w CROSS JOIN %s ON %s", shown, marks(len(q.Order()), n), table, equals(q.Table, q.Order(), "w.column%d"))
}

// rangeText says which part of an index a look-up reads.
func rangeText(q *driver.Query) string {
	var b strings.Builder
	b.WriteString(indexedBy(q.Table, q.Index) + " WHERE 1")
	if q.Equal > 0 {
		b.WriteString(" AND " + equals(q.Table, q.Order()[:q.Equal], opaque))
	}
	if q.After > 0 {
		fmt.Fprintf(&b, " AND (%s) > %s", names(q.Table, q.Order()[q.Equal:q.Equal+q.After], "x."), marks(q.After, 1))
	}
	for _, c := range q.Order()[q.Equal:] {
		if q.Table.Columns[c].Optional { // as the condition of the index says
			b.WriteString(" AND x." + q.Table.Columns[c].Name + " IS NOT NULL")
		}
	}
	if q.Index != nil && q.Index.Without != 0 {
		b.WriteString(" AND x." + q.Table.Columns[q.Index.Without].Name + " IS NULL")
	}
	return b.String()
}

// change returns the statement for n rows, which are no more than [rowsAtOnce].
func (t *texts) change(c *driver.Change, n int) string {
	return t.text(c, n, func() string {
		all := c.Table.All()
		key, rest := all[:c.Table.Key], all[c.Table.Key:]
		table := "{p}" + c.Table.Name
		switch c.Kind {
		case driver.Delete:
			return fmt.Sprintf("DELETE FROM %s AS x%s WHERE %s", table, indexedBy(c.Table, nil), equals(c.Table, key, opaque))
		case driver.Update:
			set := sets(c.Table, c.Set, func(i int) string { return fmt.Sprintf("?%d", len(key)+i+1) })
			return fmt.Sprintf("UPDATE %s AS x%s SET %s WHERE %s", table, indexedBy(c.Table, nil), set, equals(c.Table, key, opaque+"%d"))
		}
		// OR FAIL: a statement that fails is taken back with its transaction or savepoint,
		// so SQLite need not keep a journal of the statement's own.
		text := fmt.Sprintf("INSERT OR FAIL INTO %s (%s) VALUES %s", table, names(c.Table, all, ""), marks(len(all), n))
		if c.Kind == driver.Put && len(rest) == 0 {
			return text + fmt.Sprintf(" ON CONFLICT (%s) DO NOTHING", names(c.Table, key, ""))
		}
		if c.Kind == driver.Put {
			text += fmt.Sprintf(" ON CONFLICT (%s) DO UPDATE SET %s", names(c.Table, key, ""),
				sets(c.Table, rest, func(i int) string { return "excluded." + c.Table.Columns[rest[i]].Name }))
		}
		return text
	})
}

// deleteAll returns the statement that deletes the rows whose key begins with n values.
func (t *texts) deleteAll(table *driver.Table, n int) string {
	return t.text(table, n, func() string {
		return fmt.Sprintf("DELETE FROM {p}%s AS x%s WHERE %s", table.Name, indexedBy(table, nil), equals(table, table.PrimaryKey()[:n], opaque))
	})
}

func names(t *driver.Table, columns []int, qualifier string) string {
	all := make([]string, len(columns))
	for i, c := range columns {
		all[i] = qualifier + t.Columns[c].Name
	}
	return strings.Join(all, ", ")
}

// equals compares columns with parameters. A %d in the pattern is a parameter's number.
func equals(t *driver.Table, columns []int, pattern string) string {
	all := make([]string, len(columns))
	for i, c := range columns {
		all[i] = "x." + t.Columns[c].Name + " = " + strings.ReplaceAll(pattern, "%d", fmt.Sprint(i+1))
	}
	return strings.Join(all, " AND ")
}

func sets(t *driver.Table, columns []int, to func(i int) string) string {
	all := make([]string, len(columns))
	for i, c := range columns {
		all[i] = t.Columns[c].Name + " = " + to(i)
	}
	return strings.Join(all, ", ")
}

// marks returns n rows of question marks.
func marks(width, n int) string {
	row := "(" + strings.TrimSuffix(strings.Repeat("?,", width), ",") + ")"
	return strings.TrimSuffix(strings.Repeat(row+",", n), ",")
}

// padded returns the next power of two, so that there are few statements to prepare.
func padded(n int) int {
	if n <= 1 {
		return n
	}
	return 1 << bits.Len(uint(n-1))
}
