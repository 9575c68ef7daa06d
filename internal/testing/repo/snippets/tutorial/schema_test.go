package tutorial

import (
	"testing"

	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The jobs of a deleted order keep its number as their ID, so a new order with that number would get none.
func TestDeletedOrderKeepsItsNumber(t *testing.T) {
	const insert = "INSERT INTO orders (customer) VALUES ('ann')"
	db := sqlitetest.New(t).Open().DB()
	for _, statement := range []string{schema, insert, "DELETE FROM orders", insert} {
		_, err := db.ExecContext(t.Context(), statement)
		require.NoError(t, err)
	}
	var number int
	require.NoError(t, db.QueryRowContext(t.Context(), "SELECT id FROM orders").Scan(&number))
	assert.Equal(t, 2, number)
}
