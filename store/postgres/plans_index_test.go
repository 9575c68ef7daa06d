package postgres_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Whatever the server knows about a table, every statement goes along the index that it was made for, and looks at no other rows.
// The cases are made from the tables, and not from today's queries, so they include those of tomorrow.
func TestPlansDoNotDependOnStatistics(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	conn, err := connectAdmin(t.Context(), migratedDatabase(t, serverDSN(t)))
	require.NoError(t, err)
	defer func() { require.NoError(t, conn.Close(t.Context())) }()
	exec := func(script string) {
		_, err := conn.Exec(t.Context(), script)
		require.NoError(t, err)
	}
	cases := planCases(declaredQueries(t))
	require.Greater(t, len(cases), 300)
	for i, c := range cases {
		exec(fmt.Sprintf("PREPARE p%d AS %s", i, c.Text))
	}
	analyse := "ANALYSE " + tables()
	for _, state := range []struct{ name, script string }{
		{"never analysed", "SELECT"},
		{"analysed while empty", analyse},
		{"analysed with one row", fillTables(1, 1, false) + analyse},
		{"analysed with one queue, all finished", fillTables(2, 150, false) + analyse},
		{"after a burst", fillTables(151, 600, true)},
	} {
		exec(state.script + "; DISCARD PLANS")
		for i, c := range cases {
			for mode, plan := range explainModes(t, conn, fmt.Sprint("p", i), c.Planned) {
				assert.NoError(t, c.check(plan), "%s, %s: %s", state.name, mode, c.Text)
			}
		}
		require.False(t, t.Failed(), "the next states would repeat the errors")
	}
}

// fillTables returns the statements that give each table the rows from first to last. Unless they are varied, they differ only in the
// last columns of unique indexes, and have no optional values.
func fillTables(first, last int, isVaried bool) (script string) {
	for _, t := range engine.Tables() {
		distinct := []int{t.Key - 1}
		for _, x := range t.Indexes {
			if x.Unique {
				distinct = append(distinct, x.Columns[len(x.Columns)-1])
			}
		}
		var names, values []string
		for i, c := range t.Columns {
			value := "1"
			switch {
			case slices.Contains(distinct, i):
				value = "i"
			case isVaried:
				value = "(i % 7)"
			case c.Optional:
				value = "NULL"
			}
			names = append(names, c.Name)
			values = append(values, value+map[driver.Type]string{driver.Integer: "::bigint", driver.Text: "::text", driver.Bytes: "::text::bytea"}[c.Type])
		}
		script += fmt.Sprintf("INSERT INTO countersign.%s (%s) SELECT %s FROM generate_series(%d, %d) i;",
			t.Name, strings.Join(names, ", "), strings.Join(values, ", "), first, last)
	}
	return script
}

// A planCase is a statement, and the look-up that its plan must make.
type planCase struct {
	postgres.Planned
	query      *driver.Query
	hasFilter  bool // it compares the row that it has found
	isAnyIndex bool // it has no order, so any index will do that begins with its columns
}

// planCases returns statements for each way to look into each index. The options that a look-up gets are random.
func planCases(declared map[string]bool) (all []planCase) {
	random := rand.New(rand.NewPCG(1, 1))
	rounds := 1
	if tier.IsThorough() {
		rounds = 4
	}
	for _, t := range slices.Repeat(engine.Tables(), rounds) {
		for _, q := range queriesOf(t, declared) {
			all = append(all, readCase(q, 1, random))
			if len(t.Indexes) > 0 && !q.Single() {
				all = append(all, readCase(q, 50, random))
			}
			if slices.Contains(purgedTables, t.Name) && (q.Index == nil && q.Single() || q.After > 0) {
				all = append(all, purgeCase(q, random))
			}
		}
		byKey := &driver.Query{Table: t, Equal: t.Key}
		deletion := driver.Write{Change: &driver.Change{Kind: driver.Delete, Table: t}, Rows: someRows(t, t.PrimaryKey(), random)}
		same := driver.Same{Table: t, Rows: someRows(t, t.All(), random), Lock: random.IntN(2) == 0}
		prefix := someRows(t, t.PrimaryKey()[:1], random)
		all = append(all,
			planCase{Planned: postgres.PlannedWrite(deletion), query: byKey},
			planCase{Planned: postgres.PlannedGuess(same), query: byKey, hasFilter: true})
		if !slices.Contains(neverDeletedByPrefix, t.Name) {
			all = append(all, planCase{Planned: postgres.PlannedDeleteAll(t, prefix.Row(0)), query: &driver.Query{Table: t, Equal: 1}, isAnyIndex: true})
		}
	}
	return all
}

// In these tables, the key's first column is also further back in an index of all rows. DeleteAll could read that whole index.
var neverDeletedByPrefix = []string{"dead_letters", "failed_attempts", "timers"}

// queriesOf returns the queries that the engine can declare for a table. It takes the first index that begins with a query's columns.
func queriesOf(t *driver.Table, declared map[string]bool) (all []driver.Query) {
	seen := map[string]bool{}
	for _, x := range append([]*driver.Index{nil}, t.Indexes...) {
		order := (&driver.Query{Table: t, Index: x}).Order()
		for given := 1; given <= len(order); given++ {
			columns := columnNames(t, order[:given])
			for equal := 0; equal <= given && !seen[columns]; equal++ {
				q := driver.Query{Table: t, Index: x, Equal: equal, After: given - equal}
				if isPlausible(q) || declared[columnNames(t, order[:equal])+"/"+columnNames(t, order[equal:given])] {
					all = append(all, q)
				}
			}
			seen[columns] = true
		}
	}
	return all
}

// isPlausible is false for a query that is tried only if the engine declares it. One kind has a cursor of some columns, and is planned
// like one of all. The other asks for an exact value in the last columns of an index, which are only there to break ties. The
// primary key or another index can serve that too, with a filter.
func isPlausible(q driver.Query) bool {
	if q.After > 1 && q.Equal+q.After < len(q.Order()) {
		return false
	}
	if q.Index == nil || q.Index.Unique || q.Equal == 0 {
		return true
	}
	return slices.ContainsFunc(q.Order()[q.Equal-1:], func(c int) bool { return c >= q.Table.Key })
}

func columnNames(t *driver.Table, columns []int) string {
	var all []string
	for _, c := range columns {
		all = append(all, t.Columns[c].Name)
	}
	return strings.Join(all, " ")
}

// declaredQueries returns "EQUAL/AFTER" for the columns of each query in the engine's source.
func declaredQueries(t *testing.T) map[string]bool {
	t.Helper()
	files, err := filepath.Glob("../engine/internal/*/*.go")
	require.NoError(t, err)
	declaration := regexp.MustCompile(`NewQuery\([\w.]+, "([^"]*)", "([^"]*)"`)
	all := map[string]bool{}
	for _, file := range files {
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, found := range declaration.FindAllSubmatch(source, -1) {
			all[fmt.Sprintf("%s/%s", found[1], found[2])] = true
		}
	}
	require.Greater(t, len(all), 50)
	return all
}

func readCase(q driver.Query, limit int, random *rand.Rand) planCase {
	sometimes := func() bool { return random.IntN(3) == 0 }
	q.Descending, q.Lock = sometimes(), sometimes()
	q.Merged = !q.Lock && q.Equal < len(q.Order()) && sometimes()
	if sometimes() {
		q.Columns = q.Order() // an index that has them could serve the query alone
	}
	if sometimes() {
		q.MaxBytes = 1000
	}
	read := &driver.Read{Query: &q, Limit: limit, LookUps: someRows(q.Table, q.Order()[:q.Equal+q.After], random)}
	if q.After > 0 && q.Table.Columns[q.Order()[q.Equal]].Type == driver.Integer && sometimes() {
		read.Until = slices.Repeat([]int64{5}, read.LookUps.Len())
	}
	if q.After > 0 && q.Table.Columns[q.Order()[q.Equal]].Type == driver.Text && sometimes() {
		read.Below = slices.Repeat([]string{"5"}, read.LookUps.Len())
	}
	return planCase{Planned: postgres.PlannedRead(read), query: &q}
}

var purgedTables = []string{"answers", "occurrences", "occurrence_ids"}

// purgeCase gives a range its end, which must be a condition of the scan and no filter.
func purgeCase(q driver.Query, random *rand.Rand) planCase {
	q.Lock, q.Skip = true, true
	p := driver.Purge{Read: &driver.Read{Query: &q, LookUps: someRows(q.Table, q.Order()[:q.Equal+q.After], random)}}
	if q.After > 0 {
		p.Limit = 50
		p.LookUps.Values = p.LookUps.Row(0)
		p.AtMost = []driver.Bound{{Column: q.Order()[q.Equal], Value: p.LookUps.Values[q.Equal]}}
	}
	return planCase{Planned: postgres.PlannedPurge(p), query: &q}
}

// someRows returns one or two rows, with values that most rows of [fillTables] have, or none.
func someRows(t *driver.Table, columns []int, random *rand.Rand) driver.Rows {
	rows := driver.Rows{Width: len(columns)}
	for range 1 + random.IntN(2) {
		n := []int64{1, 1000}[random.IntN(2)]
		for _, c := range columns {
			values := map[driver.Type]any{driver.Integer: n, driver.Text: fmt.Sprint(n), driver.Bytes: fmt.Append(nil, n)}
			rows.Values = append(rows.Values, values[t.Columns[c].Type])
		}
	}
	return rows
}

type planNode struct {
	Type      string `json:"Node Type"`
	Index     string `json:"Index Name"`
	Condition string `json:"Index Cond"`
	Filter    string
	Plans     []planNode
}

// flatten returns the node and all below it.
func (n planNode) flatten() []planNode {
	all := []planNode{n}
	for _, child := range n.Plans {
		all = append(all, child.flatten()...)
	}
	return all
}

// explainModes returns the plans that a prepared statement can get.
func explainModes(t *testing.T, conn *pgx.Conn, name string, st postgres.Planned) map[string]planNode {
	t.Helper()
	modes := []string{"force_generic_plan", "force_custom_plan"}
	if st.Settings == postgres.AllPlannerSettings {
		modes = modes[:1]
	}
	plans := map[string]planNode{}
	for _, mode := range modes {
		script := fmt.Sprintf("SELECT set_config('plan_cache_mode', '%s', true), %s; EXPLAIN (FORMAT JSON) EXECUTE %s (%s)", mode, st.Settings, name, literals(st.Args))
		results, err := conn.PgConn().Exec(t.Context(), script).ReadAll()
		require.NoError(t, err, st.Text)
		var explained []struct {
			Plan planNode
			JIT  any
		}
		require.NoError(t, json.Unmarshal(results[1].Rows[0][0], &explained))
		require.Nil(t, explained[0].JIT, st.Text)
		plans[mode] = explained[0].Plan
	}
	return plans
}

func literals(args []any) string {
	all := make([]string, len(args))
	for i, arg := range args {
		switch arg := arg.(type) {
		case int64:
			all[i] = fmt.Sprint(arg)
		case [][]byte:
			all[i] = fmt.Sprintf("'{%s,%s}'", arg[0], arg[1])
		default:
			all[i] = fmt.Sprintf("'%s'", arg)
		}
	}
	return strings.Join(all, ", ")
}

// check returns what is wrong with a plan.
func (c planCase) check(plan planNode) error {
	var scans []planNode
	for _, n := range plan.flatten() {
		switch {
		case n.Index != "":
			scans = append(scans, n)
		case n.Type == "Sort" && c.query.Merged && n.Plans[0].Index == "": // of what all look-ups have found
		case n.Type == "Seq Scan", strings.HasSuffix(n.Type, "Sort"), strings.HasPrefix(n.Type, "Gather"):
			return fmt.Errorf("the plan has a node %s", n.Type)
		}
	}
	if len(scans) != 1 {
		return fmt.Errorf("the plan has the scans %v", scans)
	}
	scan, q := scans[0], c.query
	if !slices.Contains(c.indexes(), scan.Index) {
		return fmt.Errorf("the plan reads %s, and not %v", scan.Index, c.indexes())
	}
	if strings.ContainsAny(scan.Filter, "<=>") && !c.hasFilter { // a lock checks the IS NULL of a partial index again
		return fmt.Errorf("the scan has the filter %s", scan.Filter)
	}
	for _, column := range q.Order()[:q.Equal+q.After] {
		if name := q.Table.Columns[column].Name; !strings.Contains(scan.Condition, name) {
			return fmt.Errorf("%s is not in the scan's condition %s", name, scan.Condition)
		}
	}
	return nil
}

// indexes returns the names of the indexes that the statement may read: its own, and those that only have the equal columns in another order.
func (c planCase) indexes() (all []string) {
	q := c.query
	normal := func(columns []int) []int {
		equal := min(q.Equal, len(columns))
		return append(slices.Sorted(slices.Values(columns[:equal])), columns[equal:]...)
	}
	key := &driver.Index{Name: q.Table.Name + "_pkey", Columns: q.Table.PrimaryKey()}
	for _, x := range append([]*driver.Index{key}, q.Table.Indexes...) {
		if slices.Equal(normal(x.Columns), normal(q.Order())) || c.isAnyIndex && x.Columns[0] == 0 {
			all = append(all, x.Name)
		}
	}
	return all
}

// An update never looks for its rows with a plan: the conflict on the key finds them.
func TestUpdatesHaveNoScan(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for _, table := range engine.Tables() {
		for _, kind := range []driver.Kind{driver.Insert, driver.Put, driver.Update} {
			change := &driver.Change{Kind: kind, Table: table, Set: table.All()[table.Key:]}
			st := postgres.PlannedWrite(driver.Write{Change: change, Rows: someRows(table, change.Given(), random)})
			assert.Equal(t, 1, strings.Count(st.Text, `"countersign".`), st.Text)
			assert.True(t, strings.HasPrefix(st.Text, "INSERT INTO "), st.Text)
		}
	}
}
