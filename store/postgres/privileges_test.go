package postgres_test

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A service's role has got its grants under an earlier release, and another role migrates.
func TestNewTablesNeedNoGrants(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	admin := emptyDatabase(t, serverDSN(t))
	steps := postgres.Migrations()
	const released = 7 // the steps of 1d212f7b
	for _, step := range steps[:released] {
		require.NoError(t, adminExec(admin, step.SQL))
	}
	service := asRole(t, admin, hasGrants)
	for _, step := range steps[released:] {
		require.NoError(t, adminExec(admin, step.SQL))
	}

	var lacking []string
	require.NoError(t, adminQuery(service, &lacking, `
		SELECT COALESCE(array_agg(privilege || ' ' || name), '{}')
		FROM unnest(string_to_array($1, ', ')) name, unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) privilege
		WHERE NOT has_table_privilege(name, privilege)`, tables()))
	assert.Empty(t, lacking)
}
