package backendtest

import (
	"crypto/rand"
	"database/sql"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A NewJobRow has the values of a row of new_jobs by column, in the types of package driver.
type NewJobRow map[string]any

// InsertNewJobs returns the write of rows as the SQL backends store them, for a backend of any kind. Each needs a number.
func InsertNewJobs(now time.Time, rows ...NewJobRow) driver.Write {
	tables := engine.Tables()
	table := tables[slices.IndexFunc(tables, func(t *driver.Table) bool { return t.Name == "new_jobs" })]
	insert := driver.Write{Change: &driver.Change{Kind: driver.Insert, Table: table}, Rows: driver.Rows{Width: len(table.Columns)}}
	for _, row := range rows {
		values := NewJobRow{"payload": "{}", "inserted_at": now.UnixMicro()}
		maps.Copy(values, row)
		for _, c := range table.Columns {
			insert.Values = append(insert.Values, values[c.Name])
		}
	}
	return insert
}

// NewJobs is the table new_jobs of an empty store on Postgres or SQLite.
type NewJobs struct {
	Store store.Backend
	SQL   *sql.DB // of the program that inserts
	Name  string  // with the schema or the prefix
}

// Run checks what the table makes of the rows that programs insert.
func (n NewJobs) Run(t *testing.T) {
	t.Run("rows", n.insertEachRow)
	t.Run("payloads", n.insertEachPayload)
	t.Run("floats", n.insertFloats)
	t.Run("awkward payloads", n.insertAwkwardPayloads)
	t.Run("transactions", n.insertInTransactions)
	t.Run("statements", n.insertByEachStatement)
	t.Run("data subjects", n.insertWithDataSubjects)
}

func (n NewJobs) isPostgres() bool { return strings.Contains(n.Name, ".") }

// in puts the table's name in the place of {table}.
func (n NewJobs) in(statement string) string { return strings.ReplaceAll(statement, "{table}", n.Name) }

// Exec runs a statement that must succeed. It can have {table} for the table's name.
func (n NewJobs) Exec(t *testing.T, statement string, args ...any) {
	t.Helper()
	_, err := n.SQL.ExecContext(t.Context(), n.in(statement), args...)
	require.NoError(t, err)
}

// Take turns all rows into jobs, and returns the letters of those that were refused.
func (n NewJobs) Take(t *testing.T) (refused []deadletter.Letter) {
	t.Helper()
	for {
		taken, err := port.Of(n.Store).(runner.NewJobs).TakeNewJobs(t.Context())
		require.NoError(t, err)
		refused = append(refused, taken.Refused...)
		if !taken.HasMore {
			return refused
		}
	}
}

// Jobs returns the jobs of a kind in the default queue, in their order.
func (n NewJobs) Jobs(t *testing.T, kind string) []occurrence.Occurrence {
	t.Helper()
	return n.jobsIn(t, countersign.DefaultScope(), kind)
}

func (n NewJobs) jobsIn(t *testing.T, scope countersign.Scope, kind string) (all []occurrence.Occurrence) {
	t.Helper()
	list := occurrence.ListOccurrences{Scope: scope, Trigger: kind, Limit: occurrence.MaxPageLimit}
	for {
		page, err := n.Store.ListOccurrences(t.Context(), list)
		require.NoError(t, err)
		all = append(all, page.Occurrences...)
		if page.Next == "" {
			return all
		}
		list.After = page.Next
	}
}

// TakeIDs takes the rows, of which none may be refused. It returns the ids of all jobs of a kind.
func (n NewJobs) TakeIDs(t *testing.T, kind string) (ids []string) {
	t.Helper()
	require.Empty(t, n.Take(t))
	for _, job := range n.Jobs(t, kind) {
		ids = append(ids, job.IdempotencyID)
	}
	return ids
}

func (n NewJobs) insertInTransactions(t *testing.T) {
	insert := n.in("INSERT INTO {table} (kind, id, payload) VALUES ('in a transaction', $1, '1')")
	for id, end := range map[string]func(*sql.Tx) error{"rolled back": (*sql.Tx).Rollback, "committed": (*sql.Tx).Commit} {
		tx, err := n.SQL.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		_, err = tx.ExecContext(t.Context(), insert, id)
		require.NoError(t, err)
		// On SQLite, this also shows that a look at an empty table needs no write lock.
		assert.NotContains(t, n.TakeIDs(t, "in a transaction"), id)
		require.NoError(t, end(tx))
		require.Empty(t, n.Take(t))
	}
	assert.Equal(t, []string{"committed"}, n.TakeIDs(t, "in a transaction"))
}

func (n NewJobs) insertByEachStatement(t *testing.T) {
	const columns = " INTO {table} (kind, id, payload) "
	skipping := []string{"INSERT OR IGNORE" + columns + "VALUES {row}", "INSERT OR REPLACE" + columns + "VALUES {row}", "INSERT OR FAIL" + columns + "VALUES {row}"}
	if n.isPostgres() {
		skipping = nil
	}
	for _, statement := range append(skipping, "INSERT"+columns+"VALUES {row} ON CONFLICT DO NOTHING", "INSERT"+columns+"SELECT * FROM (VALUES {row}) AS v") {
		kind := rand.Text()
		with := func(rows string) string {
			return n.in(strings.ReplaceAll(statement, "{row}", strings.ReplaceAll(rows, "{kind}", kind)))
		}
		_, err := n.SQL.ExecContext(t.Context(), with("('{kind}', 'beside a bad one', '1'), ('', 'bad', '1')"))
		require.ErrorContains(t, err, "kind_is_not_empty", statement)
		n.Exec(t, with("('{kind}', 'b', '1'), ('{kind}', 'a', '1'), ('{kind}', 'b', '1')"))
		_, err = n.SQL.ExecContext(t.Context(), n.in("UPDATE {table} SET payload = '2'"))
		require.ErrorContains(t, err, "can't be changed")
		assert.Equal(t, []string{"b", "a"}, n.TakeIDs(t, kind), statement)
	}
}

// BlockOfNewJobs returns the block of SQL in the page about new_jobs that has a text. root leads to the repository.
func BlockOfNewJobs(t *testing.T, root, text string) string {
	t.Helper()
	page, err := os.ReadFile(root + "/docs/reference/new-jobs.md") //nolint:gosec // the test names it
	require.NoError(t, err)
	blocks := regexp.MustCompile("(?s)```sql\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	at := slices.IndexFunc(blocks, func(block []string) bool { return strings.Contains(block[1], text) })
	require.GreaterOrEqual(t, at, 0, "no block has %q", text)
	return blocks[at][1]
}
