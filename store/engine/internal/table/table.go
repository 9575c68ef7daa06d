package table

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/countersign/countersign/store/driver"
)

// A Table holds rows that are Go structs of type R.
type Table[R any] struct {
	driver.Table
	bind                   func(*R) []Column
	inserts, puts, Deletes driver.Change
	AllRows                *Query[R] // all rows: see scan
	buffers                sync.Pool // of *rowBuffer[R]
}

// New describes a table. columns binds each column to a field of the row that it is given, with those of the key first.
// Tables are declared when the program starts, so a mistake panics in every test.
func New[R any](name string, columns func(*R) []Column, indexes ...Index) *Table[R] {
	t := &Table[R]{Table: driver.Table{Name: name}, bind: columns}
	for i, c := range columns(new(R)) {
		if c.inKey && i != t.Key || !c.inKey && i == 0 {
			panic(fmt.Sprintf("engine: table %s does not begin with its key", name))
		}
		if c.inKey {
			t.Key++
		}
		t.Columns = append(t.Columns, driver.Column{Name: c.name, Type: typeOf(c.field), Optional: c.optional})
	}
	for _, x := range indexes {
		i := &driver.Index{Name: x.Name, Columns: t.Positions(x.Columns), Unique: x.Unique}
		if x.Without != "" {
			i.Without = t.Positions(x.Without)[0]
		}
		t.Indexes = append(t.Indexes, i)
	}
	t.inserts = driver.Change{Kind: driver.Insert, Table: &t.Table}
	t.puts = driver.Change{Kind: driver.Put, Table: &t.Table}
	t.Deletes = driver.Change{Kind: driver.Delete, Table: &t.Table}
	t.AllRows = &Query[R]{Query: *ScanOf(&t.Table), table: t, given: t.PrimaryKey()}
	return t
}

// An Index describes a [driver.Index] by names of columns.
type Index struct {
	Name, Columns, Without string
	Unique                 bool
}

// Positions returns the positions of columns.
func (t *Table[R]) Positions(columns string) []int {
	var all []int
	for _, name := range strings.Fields(columns) {
		at := slices.IndexFunc(t.Columns, func(c driver.Column) bool { return c.Name == name })
		if at < 0 {
			panic(fmt.Sprintf("engine: table %s has no column %q", t.Name, name))
		}
		all = append(all, at)
	}
	return all
}

// FirstKey returns the first column of a row, whose field must be an int64.
func (t *Table[R]) FirstKey(row *R) int64 {
	b := t.buffer()
	defer t.buffers.Put(b)
	b.row = *row
	return *b.fields[0].(*int64)
}
