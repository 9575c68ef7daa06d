package sqlitedb

import (
	"database/sql/driver"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tour"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Every statement walks along an index, in both directions, and sorts nothing: what it
// costs does not grow with the tables.
func TestStatementsWalkAlongAnIndex(t *testing.T) {
	s, err := Open(t.Context(), filepath.Join(t.TempDir(), "plans.db"), nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	tour.Take(t, s)
	made := 0
	s.texts.made.Range(func(_, text any) bool {
		made++
		steps := plan(t, s, text.(string))
		assert.NotRegexp(t, `SCAN (countersign_|x\b)`, steps, "%s", text)
		assert.NotContains(t, steps, "TEMP B-TREE", "%s", text)
		assert.NotRegexp(t, `x\.\w+ = \?`, text, "it would be compiled again for some values")
		return true
	})
	assert.Greater(t, made, 50)
}

// plan returns SQLite's plan of a statement, a line a step.
func plan(t *testing.T, s *Store, query string) string {
	t.Helper()
	var steps []string
	require.NoError(t, s.read(t.Context(), func(x session) error {
		return x.query(t.Context(), "EXPLAIN QUERY PLAN "+query, make([]any, strings.Count(query, "?")), func(v []driver.Value) error {
			steps = append(steps, fmt.Sprint(v[3]))
			return nil
		})
	}))
	return strings.Join(steps, "\n")
}

// Lists are padded, so that a connection prepares few statements.
func TestListsArePadded(t *testing.T) {
	sizes := map[int]bool{}
	for n := range 101 {
		sizes[padded(n)] = true
		assert.GreaterOrEqual(t, padded(n), n)
		assert.LessOrEqual(t, padded(n), max(2*n-1, n))
	}
	assert.Len(t, sizes, 9)
}

// A connection keeps a bounded number of statements, and goes on after it has let go
// of them.
func TestPreparedStatementsAreBounded(t *testing.T) {
	s, err := Open(t.Context(), filepath.Join(t.TempDir(), "prepared.db"), nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	require.NoError(t, s.read(t.Context(), func(x session) error {
		for i := range 2*maxPrepared + 1 {
			found := int64(-1)
			if err := x.query(t.Context(), fmt.Sprint("SELECT ", i), nil, func(v []driver.Value) error { found = v[0].(int64); return nil }); err != nil {
				return err
			}
			assert.EqualValues(t, i, found)
			assert.LessOrEqual(t, len(x.(*connSession).stmts), maxPrepared)
		}
		return nil
	}))
}
