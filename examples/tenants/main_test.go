package main

import (
	"testing"

	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHundredTenantsShareOneListeningConnection(t *testing.T) {
	observer := postgrestest.New(t, "").Open().Pool()
	dsn := observer.Config().ConnString()
	t.Setenv("PGAPPNAME", "tenants") // the observer has read its settings already
	count := func(condition string) (n int) {
		const sessions = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'tenants' AND "
		require.NoError(t, observer.QueryRow(t.Context(), sessions+condition).Scan(&n))
		return n
	}
	const listens = "query LIKE 'LISTEN%'"
	for _, tenants := range []int{100, 3} { // the second start finds its schemas and answers
		reported := 0
		require.NoError(t, serve(t.Context(), dsn, tenants, func(invoices int) {
			reported = invoices
			backendtest.Await(t, "one listening connection", func() bool { return count(listens) == 1 })
			size := int(observer.Config().MaxConns)
			most := size + 2 + 2*max(2, size/4) // the pool, the listener, one transaction beside the pool, and two side pools
			backendtest.Await(t, "few connections", func() bool { return count("true") <= most })
		}))
		assert.Equal(t, tenants, reported)
		backendtest.Await(t, "the end of all connections", func() bool { return count("true") == 0 })
	}
}
