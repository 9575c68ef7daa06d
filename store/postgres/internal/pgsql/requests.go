package pgsql

import (
	"cmp"
	"math/bits"
	"slices"

	"github.com/countersign/countersign/store/driver"
)

// Find returns the statement that fills in what the reads find.
func (t *Texts) Find(reads ...*driver.Read) *Statement {
	shapes := make([]shape, 0, MaxShapes) // stays on the stack
	args := make([]any, 0, 2*len(reads))
	for i, r := range reads {
		r.Found = driver.Rows{Width: len(r.Shown())}
		shapes = append(shapes, shapeOf(r.Query, r.LookUps))
		shapes[i].top = r.Limit == 1
		args = lists(args, r.Table, r.Order()[:r.Equal+r.After], r.LookUps, shapes[i])
		shapes[i].bounded = IsBounded(r)
		if shapes[i].bounded {
			args = lists(args, r.Table, r.Order()[r.Equal:r.Equal+1], boundsOf(r), shapes[i])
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
		for i, place := range made.places[n] {
			found[i] = row[place]
		}
	}}
}

// Write returns the statement for writes.
func (t *Texts) Write(writes []driver.Write) *Statement {
	shapes, args := appendWrites(nil, nil, writes)
	made := t.writes(shapes)
	return &Statement{Text: made.sql, Args: args, changes: shapes, Planning: made.planning}
}

// Merge adds the writes of second to first. It reports false if they must stay apart: the parts of a
// statement do not see each other.
func (t *Texts) Merge(first, second *Statement) bool {
	if first.changes == nil || second.changes == nil || len(first.changes)+len(second.changes) > MaxShapes {
		return false
	}
	for _, a := range first.changes {
		for _, b := range second.changes {
			if a.table() == b.table() || a.role != 0 && b.role != 0 { // a statement has one deferred insert at most
				return false
			}
		}
	}
	first.changes = append(first.changes, second.changes...)
	first.Args = append(first.Args, second.Args...)
	made := t.writes(first.changes)
	first.Text, first.Planning, first.restoring = made.sql, made.planning, made.restoring
	if second.Types != nil {
		first.Types = second.Types
		first.OnRow = second.OnRow
	}
	return true
}

// Guess returns the statement for writes that returns 0, and writes nothing, if a row is not the same.
func (t *Texts) Guess(same []driver.Same, writes []driver.Write) *Statement {
	shapes, args := make([]shape, 0, MaxShapes), make([]any, 0, 32)
	for _, s := range same {
		table := t.same(s)
		shapes = append(shapes, shapeOf(table, s.Rows))
		args = lists(args, s.Table, s.Table.All()[:table.compared], s.Rows, shapes[len(shapes)-1])
	}
	shapes, args = appendWrites(shapes, args, writes)
	made := t.guesses(shapes)
	return &Statement{Text: made.sql, Args: args, Types: made.types, Planning: made.planning}
}

func appendWrites(shapes []shape, args []any, writes []driver.Write) ([]shape, []any) {
	shapes = slices.Grow(shapes, len(writes))
	for _, w := range writes {
		s := shapeOf(w.Change, w.Rows)
		shapes = append(shapes, s)
		args = slices.Grow(args, w.Width-bits.OnesCount64(uint64(s.nulls|s.zeros)))
		args = lists(args, w.Table, w.Given(), w.Rows, s)
	}
	return shapes, args
}

// same returns always the same pointer for a table, by which its text is found again.
func (t *Texts) same(s driver.Same) *sameTable {
	table := sameTable{s.Table, s.Lock, cmp.Or(s.Compared, len(s.Table.Columns))}
	kept, _ := t.made.LoadOrStore(table, &table)
	return kept.(*sameTable)
}

// Locking returns q with a lock, and always the same pointer, by which its text is found again.
func (t *Texts) Locking(q *driver.Query) *driver.Query {
	locked := *q
	locked.Lock = true
	kept, _ := t.made.LoadOrStore(q, &locked)
	return kept.(*driver.Query)
}

// boundsOf returns [driver.Read].Until or Below, with a row for each look-up.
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

// IsBounded reports whether a read obeys its Until, or a Below that bounds each look-up. One that waits for locks does
// not, because its look-ups are sorted.
func IsBounded(r *driver.Read) bool {
	return (r.Until != nil || r.Below != nil && !slices.Contains(r.Below, "")) && (!r.Lock || r.Skip)
}

// DeleteAll returns the statement that deletes the rows whose keys begin with key, and counts them.
func (t *Texts) DeleteAll(table *driver.Table, key []any) *Statement {
	made := t.deletion(table, len(key))
	return &Statement{Text: made.sql, Args: key, Types: made.types, Planning: made.planning}
}
