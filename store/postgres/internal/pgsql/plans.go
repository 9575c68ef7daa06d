package pgsql

import (
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

// # Plans
//
// The engine knows which index a look-up is for, and the server takes no hints. Its planner goes by statistics, which are often
// wrong for a queue: they were taken while the table was empty, or while all jobs had ended. It then finds all indexes equally
// cheap, or prefers to read the table, and a prepared statement keeps that plan through the next burst.
//
// So we leave the planner only one plan:
//
//  1. Every look-up is sorted by the columns of its index, also one that finds a single row.
//  2. It is planned with sorting turned off: see planner_settings.go. That excludes sequential scans, bitmap scans, and all
//     indexes with another order.
//  3. No other index has that order. The planner drops a column from the order if it is compared with an equals sign. If nothing
//     would be left, or what is left begins another index too, the last such column is compared with >= and <= instead.
//
// Only the last one can be: a scan of a B-tree doesn't end at a bound that follows another range.
//
// The third rule can't be met for every conceivable query, such as one for an exact time and key in an index by time.
// TestPlansDoNotDependOnStatistics tries all that the engine declares.

// comparedAsEqual returns how many leading columns of a look-up get an equals sign. The look-up is sorted by the others.
func comparedAsEqual(q *driver.Query) int {
	if q.Equal == len(q.Order()) || q.Equal > 0 && hasRival(q, q.Equal) {
		return q.Equal - 1
	}
	return q.Equal
}

// hasRival reports whether another index begins with the same column as the query's, if the first n columns of that are left out of both.
func hasRival(q *driver.Query, n int) bool {
	fixed, next := q.Order()[:n], q.Order()[n]
	return slices.ContainsFunc(otherIndexes(q), func(columns []int) bool {
		first := slices.IndexFunc(columns, func(c int) bool { return !slices.Contains(fixed, c) })
		return first >= 0 && columns[first] == next
	})
}

// sharesColumn reports whether another index has a column of the query's.
func sharesColumn(q *driver.Query) bool {
	return slices.ContainsFunc(slices.Concat(otherIndexes(q)...), func(c int) bool { return slices.Contains(q.Order(), c) })
}

// otherIndexes returns the columns of the table's indexes, except for the one that the query is for.
func otherIndexes(q *driver.Query) (all [][]int) {
	if q.Index != nil {
		all = append(all, q.Table.PrimaryKey())
	}
	for _, x := range q.Table.Indexes {
		if x != q.Index {
			all = append(all, x.Columns)
		}
	}
	return all
}

// planningOf returns what a look-up needs of the planner. isTop says that it ends with LIMIT 1.
func planningOf(q *driver.Query, isTop bool) Planning {
	same := comparedAsEqual(q)
	allowsIncrementalSort := len(q.Order()) > same+1 && hasRival(q, same)
	switch {
	case !isTop, q.Merged, allowsIncrementalSort:
		return AllSettings
	case sharesColumn(q):
		return noSorts
	}
	return NoSortsIfKept
}

// alongIndex returns the conditions and the order of a look-up, whose rows are x. given are the expressions for its values.
func alongIndex(q *driver.Query, given []string) (where []string, order string) {
	t, by, same := q.Table, q.Order(), comparedAsEqual(q)
	where = equals(t, by[:same], given)
	if rest := by[same:len(given)]; len(rest) > 0 {
		operator := ">="
		if q.After > 0 {
			operator = ">"
		}
		where = append(where, fmt.Sprintf("(%s) %s (%s)", names(t, rest, "x."), operator, strings.Join(given[same:], ", ")))
	}
	if q.Equal > same {
		where = append(where, fmt.Sprintf("x.%s <= %s", t.Columns[by[same]].Name, given[same]))
	}
	if q.Index != nil {
		where = append(where, conditionOf(t, q.Index)...)
	}
	return where, sorted(t, by[same:], "x.", q.Descending)
}

// conditionOf returns what the rows x of a partial index have in common. The planner uses the index only if the statement says so too.
func conditionOf(t *driver.Table, x *driver.Index) (where []string) {
	for _, c := range x.Columns {
		if t.Columns[c].Optional {
			where = append(where, "x."+t.Columns[c].Name+" IS NOT NULL")
		}
	}
	if x.Without != 0 {
		where = append(where, "x."+t.Columns[x.Without].Name+" IS NULL")
	}
	return where
}
