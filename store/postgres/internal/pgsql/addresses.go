package pgsql

import (
	"fmt"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

// # Rows by their addresses
//
// One connection can look rows up in an index, and another then read them by their addresses (ctid) without touching
// that index. An address names one version of a row, so the second finds nothing unless it sees that very version.

// Locate returns the SELECT that finds the addresses of the rows that r looks up by a unique key. It adds a row to
// located for each one that exists: the values of its look-up, and then its address. It locks nothing.
func (t *Texts) Locate(r *driver.Read, located *driver.Rows) *Statement {
	shapes := []shape{shapeOf(r.Query, r.LookUps)}
	made := t.text("locate", shapes, func(b *builder) *text {
		unlocked := *r.Query
		unlocked.Lock, unlocked.Skip = false, false
		given := shapes[0].lookUpColumns()
		list := b.list(given, shapes[0])
		scan, _ := b.scan(shape{of: &unlocked}, listed(len(given)))
		sql := fmt.Sprintf("SELECT w.*, o.address FROM (%s) w CROSS JOIN LATERAL (SELECT x.ctid::text AS address FROM %s) o", list, scan)
		return &text{sql: sql, types: append(typesOf(given), driver.Text)}
	})
	*located = driver.Rows{Width: len(made.types)}
	return &Statement{
		Text: made.sql, Args: appendArgs(nil, r.Table, r.Order(), r.LookUps, shapes[0]), Types: made.types, Planning: made.planning,
		OnRow: func(row []any) { copy(located.Add(), row) },
	}
}

// FindAt returns the SELECT that reads the rows which [Texts.Locate] has found for r, in that order, and adds them to
// r.Found. It locks them if r does. It compares their keys too, because the server reuses addresses.
func (t *Texts) FindAt(r *driver.Read, located driver.Rows) *Statement {
	shapes := []shape{shapeOf(r.Query, located)}
	keyWidth := len(r.Order())
	made := t.text("find at", shapes, func(b *builder) *text {
		b.planning = AllSettings // a sequential scan would lock the whole table
		list := b.list(append(shapes[0].lookUpColumns(), driver.Column{Type: driver.Text}), shapes[0])
		// COALESCE keeps the comparison of the key a filter, for which the planner can't use the index.
		scan := fmt.Sprintf("%s%s x WHERE x.ctid = w.v%d::tid AND COALESCE(%s, false) LIMIT 1",
			b.schema, r.Table.Name, keyWidth, strings.Join(equals(r.Table, r.Order(), listed(keyWidth)), " AND "))
		if r.Lock {
			scan += " FOR UPDATE"
		}
		sql := fmt.Sprintf("SELECT o.* FROM (%s) w CROSS JOIN LATERAL (SELECT %s FROM %s) o", list, names(r.Table, r.Shown(), "x."), scan)
		return &text{sql: sql, types: typesOf(columnsOf(r.Table, r.Shown()))}
	})
	args := appendArgs(nil, r.Table, r.Order(), located, shapes[0])
	if located.Len() == 1 {
		args = append(args, located.Values[keyWidth])
	} else {
		args = append(args, arrayOf(located, keyWidth, AppendQuoted))
	}
	return &Statement{
		Text: made.sql, Args: args, Types: made.types, Planning: made.planning,
		OnRow: func(row []any) { copy(r.Found.Add(), row) },
	}
}

func typesOf(columns []driver.Column) []driver.Type {
	types := make([]driver.Type, len(columns))
	for i, c := range columns {
		types[i] = c.Type
	}
	return types
}
