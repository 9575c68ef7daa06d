package postgres_test

import (
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func countVersions(t *testing.T, dsn string) (n int) {
	require.NoError(t, adminQuery(dsn, &n, "SELECT count(*) FROM countersign.schema_versions"))
	return n
}

func TestManyProcessesOpenAnUnversionedSchema(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	current := len(postgres.Migrations())
	dsn := databaseAtStep(t, current)
	require.NoError(t, adminExec(dsn, "TRUNCATE countersign.schema_versions",
		"ALTER TABLE countersign.new_jobs DISABLE TRIGGER ALL", "ALTER TABLE countersign.new_jobs ENABLE TRIGGER ALL")) // as test tools do
	_, err := postgres.New(t.Context(), callersPool(t, dsn), nil)
	require.ErrorAs(t, err, new(*store.SchemaVersionError))

	var processes sync.WaitGroup
	for range 6 {
		processes.Go(func() {
			if s, err := open(t.Context(), dsn); assert.NoError(t, err) {
				assert.NoError(t, s.Close())
			}
		})
	}
	processes.Wait()
	assert.Equal(t, current, countVersions(t, dsn))
}

func TestUnversionedSchemaIsRefused(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	steps := postgres.Migrations()
	changesSchema := regexp.MustCompile(`(?m)^(CREATE|ALTER|DROP|DO) `)
	for !changesSchema.MatchString(steps[len(steps)-1].SQL) { // a schema without such a step is the current one
		steps = steps[:len(steps)-1]
	}
	dsn := databaseAtStep(t, len(steps)-1)
	pool := callersPool(t, dsn)
	requireRefusal := func(problem string) {
		t.Helper()
		_, errOfNew := postgres.New(t.Context(), pool, nil)
		for _, err := range []error{errOfNew, postgres.Migrate(t.Context(), pool, nil)} {
			require.ErrorAs(t, err, new(*store.UnusableError))
			for _, part := range []string{"countersign.schema_versions is empty", problem, "Restore the rows"} {
				require.ErrorContains(t, err, part)
			}
		}
		require.Zero(t, countVersions(t, dsn))
	}
	require.NoError(t, adminExec(dsn, "TRUNCATE countersign.schema_versions"))
	requireRefusal("does not match the current schema version")

	require.NoError(t, adminExec(dsn, steps[len(steps)-1].SQL, "TRUNCATE countersign.schema_versions"))
	var function string
	require.NoError(t, adminQuery(dsn, &function, "SELECT pg_get_functiondef('countersign.announce_new_jobs'::regproc)"))
	for _, c := range []struct{ change, undo, problem string }{
		{"INSERT INTO countersign.store (name, value) VALUES ('id', 'shop')", "TRUNCATE countersign.store", "other tables have rows (store)"},
		{"ALTER TABLE countersign.store RENAME value TO other", "ALTER TABLE countersign.store RENAME other TO value", "the column value"},
		{strings.Replace(function, "new jobs", "other", 1), function, "the function announce_new_jobs"},
		{"ALTER FUNCTION countersign.text_of RENAME TO other", "ALTER FUNCTION countersign.other RENAME TO text_of", "the function text_of"},
		{"ALTER TABLE countersign.new_jobs DISABLE TRIGGER ALL", "ALTER TABLE countersign.new_jobs ENABLE TRIGGER ALL", "the trigger prepare_new_job"},
	} {
		require.NoError(t, adminExec(dsn, c.change))
		requireRefusal(c.problem)
		require.NoError(t, adminExec(dsn, c.undo))
	}
	require.NoError(t, postgres.Migrate(t.Context(), pool, nil))
	assert.Equal(t, len(postgres.Migrations()), countVersions(t, dsn))
}
