package pgsql

import (
	"github.com/countersign/countersign/store/driver"
)

// A shape is what the text for a query or a change depends on.
type shape struct {
	of      any       // a *driver.Query, *driver.Change or *driver.Table
	scalars columnSet // the columns whose parameter is one value for all rows; the others are arrays
	nulls   columnSet // the columns of a single new row that have no value, and so no parameter
	zeros   columnSet // likewise for those that are 0
	top     bool      // only the first row is wanted
	bounded bool      // each look-up has one more value: see [driver.Read].Until and Below
	role    role      // or 0

	increments bool // an update adds to the first column that it sets
}

// table returns that of a query or a change.
func (s shape) table() *driver.Table {
	if q, ok := s.of.(*driver.Query); ok {
		return q.Table
	}
	return s.of.(*driver.Change).Table
}

// lookUpColumns returns the columns that a look-up of a query has values for.
func (s shape) lookUpColumns() []driver.Column {
	q := s.of.(*driver.Query)
	columns := columnsOf(q.Table, q.Order()[:q.Equal+q.After])
	if s.bounded {
		columns = append(columns, columns[q.Equal])
	}
	return columns
}

// A columnSet has a bit for each column.
type columnSet uint64

// oneRow has all columns: a single row needs no arrays.
// An array would cost the server a function scan in each statement.
const oneRow = ^columnSet(0)

func (s columnSet) has(column int) bool { return s&(1<<column) != 0 }

// manyRows is the size from which an update sends a value only once if all rows have it. Each set
// of such columns needs a statement of its own.
const manyRows = 64

func shapeOf(of any, r driver.Rows) shape {
	s := shape{of: of}
	c, isChange := of.(*driver.Change)
	if r.Len() == 1 {
		s.scalars = oneRow
		if isChange && c.Kind == driver.Insert {
			s.nulls = columnsWith(r.Values, nil)
			s.zeros = columnsWith(r.Values, int64(0))
		}
	} else if isChange && c.Kind == driver.Update && r.Len() >= manyRows {
		for column, first := range r.Row(0) {
			_, varies := first.([]byte) // can't be compared with !=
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

func columnsWith(row []any, wanted any) (found columnSet) {
	for column, value := range row {
		if value == wanted {
			found |= 1 << column
		}
	}
	return found
}

// MaxShapes is how many reads or writes one statement can have.
const MaxShapes = 16
