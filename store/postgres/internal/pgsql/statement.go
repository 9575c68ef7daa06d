package pgsql

import (
	"slices"

	"github.com/countersign/countersign/store/driver"
)

// A Statement is a text with its arguments, and what comes of it.
type Statement struct {
	Text  string
	Args  []any
	Types []driver.Type // of the columns that it returns; nil: it returns no rows

	changes   []shape  // of a statement that does nothing but write rows
	isTried   bool     // it writes rows too, but is sent at once, and so is never merged
	Planning  Planning // see planner_settings.go
	restoring string   // see [text]
	Carrier   *Carrier // nil unless its text is that of one

	OnRow func(row []any) // is called for each row, if it is not nil

	Row  []any  // the last row that it has returned
	Tag  string // the server's answer to one without rows
	Done bool   // it was carried out
}

// IsWrite reports whether the statement does nothing but write rows of the library's tables.
func (s *Statement) IsWrite() bool { return s.changes != nil || s.isTried }

// Keep copies the arguments that are in the memory of a caller.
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

// Number returns the value of a statement that returns one number.
func (s *Statement) Number() int64 {
	n, _ := s.Row[0].(int64)
	return n
}
