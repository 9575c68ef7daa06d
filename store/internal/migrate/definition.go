package migrate

import (
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

// A definition is an index that the engine needs, in the terms of SQL.
type definition struct {
	columns    []string
	isUnique   bool
	conditions []string // the index must have each row that meets all of them
}

func define(table *driver.Table, index *driver.Index) definition {
	d := definition{isUnique: index.Unique}
	for _, position := range index.Columns {
		column := table.Columns[position]
		d.columns = append(d.columns, column.Name)
		if column.Optional {
			d.conditions = append(d.conditions, column.Name+" IS NOT NULL")
		}
	}
	if index.Without != 0 {
		d.conditions = append(d.conditions, table.Columns[index.Without].Name+" IS NULL")
	}
	return d
}

// String returns what follows the table's name in CREATE INDEX.
func (d definition) String() string {
	text := "(" + strings.Join(d.columns, ", ") + ")"
	if len(d.conditions) > 0 {
		text += " WHERE " + strings.Join(d.conditions, " AND ")
	}
	return text
}

func (d definition) kind() string {
	if d.isUnique {
		return "unique index"
	}
	return "index"
}

func (d definition) matches(index Index) bool { return d.compare(index) == "" }

// compare says why the index can't serve as d, or returns "".
func (d definition) compare(index Index) string {
	switch {
	case !slices.Equal(index.Columns, d.columns):
		return "has the columns (" + strings.Join(index.Columns, ", ") + ")"
	case d.isUnique && !index.IsUnique:
		return "is not unique"
	case index.IsInvalid:
		return "is invalid"
	case index.IsPartial && !d.implies(index.Condition):
		return "has another WHERE clause"
	}
	return ""
}

// punctuation is what tools add to a condition when they copy a schema.
var punctuation = strings.NewReplacer("(", " ", ")", " ", `"`, " ", "`", " ", "[", " ", "]", " ")

// implies reports whether a partial index with this condition has all rows of d. An unknown
// condition is accepted if d is partial, too.
func (d definition) implies(condition string) bool {
	if condition == "" {
		return len(d.conditions) > 0
	}
	words := strings.Fields(strings.ToUpper(punctuation.Replace(condition)))
	for term := range strings.SplitSeq(strings.Join(words, " "), " AND ") {
		if !slices.ContainsFunc(d.conditions, func(own string) bool { return strings.EqualFold(own, term) }) {
			return false
		}
	}
	return true
}
