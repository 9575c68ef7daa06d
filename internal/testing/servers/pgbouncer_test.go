package servers

import (
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPgBouncerLeadsToPostgres(t *testing.T) {
	serverenv.PgBouncer.Address(t) // a plain go test must not install it
	if _, err := findPgBouncer(t.Context()); err != nil {
		t.Skip(err)
	}
	t.Setenv(pgBouncerVariable, "")
	k := startable(t, "postgres")
	emptied(t)
	require.NoError(t, withServers(t.Context(), t.Output(), []kind{k}, func(vars []string) error {
		var pooled postgresRow
		require.NoError(t, withPgBouncer(t.Context(), t.Output(), vars, func(vars []string) error {
			pooled.dsn = valueOf(vars, pgBouncerVariable)
			require.NotEmpty(t, pooled.dsn)
			return pooled.write(t.Context())
		}))
		assert.Error(t, pooled.read(t.Context()), "PgBouncer has stopped")
		return postgresRow{valueOf(vars, postgresVariable)}.read(t.Context())
	}))
}

func TestMissingPgBouncerIsAnErrorOnlyIfRequired(t *testing.T) {
	t.Setenv(pgBouncerVariable, "")
	t.Setenv(postgresVariable, "the user's own")
	t.Setenv(requireVariable, "")
	var out strings.Builder
	body := func([]string) error { return assert.AnError }
	assert.ErrorIs(t, withPgBouncer(t.Context(), &out, nil, body), assert.AnError)
	assert.Contains(t, out.String(), "skipped")

	t.Setenv(requireVariable, "postgres,pgbouncer")
	assert.ErrorContains(t, withPgBouncer(t.Context(), &out, nil, body), pgBouncerVariable)
}

func TestPreparedStatementsNeedPgBouncer121(t *testing.T) {
	assert.False(t, tracksPreparedStatements("PgBouncer 1.18.0\nlibevent 2.1.12-stable\n"))
	assert.True(t, tracksPreparedStatements("PgBouncer 1.21.0\n"))
}
