package pgsql

import (
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

// # Plans
//
// The engine knows which index a look-up is for, but Postgres takes no hints. Its planner goes by statistics, which are
// often wrong for a queue: they were taken while the table was empty, or while all jobs had ended. The planner then
// finds all indexes equally cheap, or prefers a sequential scan, and a prepared statement keeps that plan through the
// next burst of jobs.
//
// So we leave the planner only one plan:
//
//  1. Every look-up is sorted by the columns of its index, also one that finds a single row.
//  2. It is planned with sorting turned off: see [PlannerSettings]. That excludes sequential scans, bitmap scans, and
//     all indexes with another order.
//  3. No other index has that order. The planner drops a column from the order if it is compared with an equals sign.
//     If no column would be left, or the columns that are left begin another index too, the last column to be matched
//     exactly is compared with >= and <= instead.
//
// Only the last such column can be compared in this way: a scan of a B-tree doesn't end at a bound that follows another
// range.
//
// The third rule can't be met for every conceivable query, such as one for an exact time and key in an index by time.
// TestPlansDoNotDependOnStatistics checks all queries that the engine declares.

// comparedAsEqual returns how many leading columns of q's index the SQL compares with "=". The remaining columns form
// the ORDER BY list. At least one must remain, because that sort order is what makes the planner choose this index.
func comparedAsEqual(q *driver.Query) int {
	if q.Equal == len(q.Order()) || q.Equal > 0 && hasRival(q, q.Equal) {
		return q.Equal - 1
	}
	return q.Equal
}

// hasRival reports whether the query planner could choose the wrong index for q, if the SQL compares the first n
// columns of q's index with "=". The planner drops those columns from the ORDER BY. Another index is then a candidate
// if, apart from those columns, it begins with the same column as q's index.
func hasRival(q *driver.Query, n int) bool {
	fixed, next := q.Order()[:n], q.Order()[n]
	return slices.ContainsFunc(otherIndexes(q), func(columns []int) bool {
		first := slices.IndexFunc(columns, func(c int) bool { return !slices.Contains(fixed, c) })
		return first >= 0 && columns[first] == next
	})
}

// sharesColumn reports whether another index of the table has any column of the query's index.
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

// planningOf returns the planner's settings that q needs in order to use its intended index. isTop says that the query
// ends with LIMIT 1.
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

// alongIndex returns the WHERE conditions and the ORDER BY list that make the planner use q's index. The table's alias
// is x, and given has the SQL expressions for the values to look up.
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

// conditionOf returns the predicate of a partial index, as conditions on the alias x. The planner uses such an index
// only if the statement repeats its predicate.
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

// # The planner's settings
//
// A client can't tell when the server plans a prepared statement, so every statement that looks rows up is sent with
// the settings that its plan needs.
//
// The settings are local to the transaction. In a transaction that runs a user's statements, they are restored in the
// same round trip, also before the commit, which can run the user's deferred triggers. Meanwhile the user's values are
// kept in custom settings named countersign.*. That takes five function calls for each setting, so the usual look-ups
// of a handler change only one setting.

// A Planning says which settings of the Postgres query planner, such as enable_sort = off, a statement needs in order
// to use the intended index. Each value includes the settings of the lower ones.
type Planning uint8

// These are the sets of query planner settings that a statement can need, from none to all.
const (
	AnyPlan Planning = iota // the statement looks no rows up, and needs no settings
	// NoSortsIfKept means that a statement needs enable_sort = off only if the server caches its plan. It is for
	// statements with just one usable index. Without the setting, a plan made while the table is small could skip that
	// index, and stay in use as the table grows.
	NoSortsIfKept
	// noSorts means that a statement always needs enable_sort = off. It is for a LIMIT 1 query that could otherwise use
	// the wrong index.
	noSorts
	AllSettings
)

var sortsOff = setting{"enable_sort", "off"}

// PlannerSettings has the SQL calls that apply and restore the query planner's settings, indexed by the [Planning] that
// a statement needs.
var PlannerSettings = [...]settingCalls{
	NoSortsIfKept: callsFor(sortsOff),
	noSorts:       callsFor(sortsOff),
	AllSettings: callsFor(
		sortsOff,
		// With incremental sorts, the planner could pick a wrong index that matches only the start of the ORDER BY.
		setting{"enable_incremental_sort", "off"},
		setting{"enable_seqscan", "off"}, // a DELETE has no ORDER BY to rule out a sequential scan
		// The next three settings turn off replanning on each call, JIT compilation and parallel workers. All three
		// only pay for expensive queries, and the planner mistakes ours for such. It assumes that LIMIT $1 returns a
		// tenth of all rows, and it penalises any sort while enable_sort is off.
		setting{"plan_cache_mode", "force_generic_plan"},
		setting{"jit", "off"},
		setting{"max_parallel_workers_per_gather", "0"},
	),
}

// A setting is one of the server's configuration parameters, with the value that the library needs.
type setting struct{ name, value string }

// set returns the SQL call that changes the setting until the transaction ends.
func (s setting) set() string {
	return fmt.Sprintf("pg_catalog.set_config('%s', '%s', true)", s.name, s.value)
}

// settingCalls has the SQL that changes a group of server settings, as comma-separated set_config calls for a SELECT.
// Set applies the new values. saveAndSet saves the current values first. Restore brings the saved values back.
type settingCalls struct{ Set, saveAndSet, Restore string }

// callsFor returns the SQL calls that apply, save and restore the settings.
func callsFor(settings ...setting) settingCalls {
	const copyValue = "pg_catalog.set_config('%s', pg_catalog.current_setting('%s'), true)"
	var set, save, restore []string
	for _, s := range settings {
		saved := "countersign." + s.name
		set = append(set, s.set())
		save = append(save, fmt.Sprintf(copyValue, saved, s.name))
		restore = append(restore, fmt.Sprintf(copyValue, s.name, saved))
	}
	return settingCalls{
		Set:        strings.Join(set, ", "),
		saveAndSet: strings.Join(slices.Concat(save, set), ", "),
		Restore:    strings.Join(restore, ", "),
	}
}

// A Carrier is a SELECT that can also change the query planner's settings, in extra columns. That saves a separate
// statement for the settings. The SELECT reads no table and is sent anyway, like the query for the server's standbys.
type Carrier struct {
	Text string
	// Setting is Text with extra columns that save the query planner's settings and apply the library's. restoring is
	// Text with extra columns that bring the saved settings back. Both are indexed by [Planning].
	Setting, restoring [len(PlannerSettings)]string
	// SettingToEnd is Text with extra columns that apply the planner's settings until the transaction ends, without
	// saving the previous values.
	SettingToEnd [len(PlannerSettings)]string
}

// NewCarrier builds the variants of a SELECT statement that also apply or restore the query planner's settings, in
// extra columns. text is the SQL of the plain SELECT.
func NewCarrier(text string) *Carrier {
	c := &Carrier{Text: text}
	c.Setting[AnyPlan], c.SettingToEnd[AnyPlan], c.restoring[AnyPlan] = text, text, text
	for p := NoSortsIfKept; p <= AllSettings; p++ {
		c.Setting[p] = text + ", " + PlannerSettings[p].saveAndSet
		c.SettingToEnd[p] = text + ", " + PlannerSettings[p].Set
		c.restoring[p] = text + ", " + PlannerSettings[p].Restore
	}
	return c
}

// restoringPart returns a UNION ALL branch that restores the user's query planner settings, and yields no rows. Append
// it to a SELECT whose columns have the given types. That SELECT still gets the library's settings, because it is
// planned before the branch runs.
func restoringPart(types []driver.Type, p Planning) string {
	nulls := make([]string, len(types))
	for i, t := range types {
		nulls[i] = "NULL::" + typeNames[t]
	}
	return "\nUNION ALL (SELECT " + strings.Join(nulls, ", ") + " WHERE pg_catalog.num_nulls(" + PlannerSettings[p].Restore + ") > 0)"
}

func looksUp(s *Statement) bool { return s.Planning != AnyPlan }

func isCarrier(s *Statement) bool { return s.Carrier != nil }

func setsSavepoint(s *Statement) bool { return strings.HasPrefix(s.Text, "SAVEPOINT ") }

// PlanningOfAll returns the set of planner settings that covers the needs of all the statements: the highest [Planning]
// among them.
func PlanningOfAll(statements []*Statement) (p Planning) {
	for _, s := range statements {
		p = max(p, s.Planning)
	}
	return p
}

// HasChangedSettings reports whether a batch got far enough to replace the user's query planner settings with p.
// statements is that batch, as returned by [WithSettings]. Call it after the batch has failed, to find out whether the
// user's settings must be restored.
func HasChangedSettings(statements []*Statement, p Planning) bool {
	return p != AnyPlan && slices.ContainsFunc(statements, func(s *Statement) bool {
		return s.Done && strings.HasSuffix(s.Text, PlannerSettings[p].saveAndSet)
	})
}

// WithSettings adds SQL to a batch of statements, so that its table look-ups run with the query planner settings p. The
// user's own settings are restored after the last look-up. WithSettings may modify the given statements, because it
// merges the added SQL into them where it can.
func WithSettings(statements []*Statement, p Planning) []*Statement {
	first := slices.IndexFunc(statements, looksUp)
	if first < 0 {
		return statements
	}
	// Restore the user's planner settings before a SAVEPOINT. Otherwise a later rollback to that savepoint would leave
	// the library's settings in force.
	if i := slices.IndexFunc(statements, setsSavepoint); i >= 0 {
		return slices.Concat(WithSettings(statements[:i], p), statements[i:i+1], WithSettings(statements[i+1:], p))
	}
	end := len(statements)
	for !looksUp(statements[end-1]) {
		end--
	}
	all := make([]*Statement, 0, len(statements)+2)
	all = append(all, statements[:first]...)
	if i := slices.IndexFunc(all, isCarrier); i >= 0 {
		all[i].Text = all[i].Carrier.Setting[p]
	} else {
		all = append(all, &Statement{Text: "SELECT " + PlannerSettings[p].saveAndSet})
	}
	all = append(all, statements[first:end]...)
	after := statements[end:]
	if i := slices.IndexFunc(after, isCarrier); i >= 0 {
		after[i].Text = after[i].Carrier.restoring[p]
	} else if last := statements[end-1]; last.restoring != "" && PlannerSettings[last.Planning] == PlannerSettings[p] {
		last.Text = last.restoring
	} else {
		all = append(all, &Statement{Text: "SELECT " + PlannerSettings[p].Restore})
	}
	return append(all, after...)
}
