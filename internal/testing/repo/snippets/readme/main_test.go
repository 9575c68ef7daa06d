package main

import (
	"log"
	"strings"
	"testing"

	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// outputOfRun runs the program, and returns what it has logged.
func outputOfRun() string {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	defer log.SetFlags(log.Flags())
	log.SetOutput(&logged)
	log.SetFlags(0)
	main()
	return logged.String()
}

func TestSecondRunGetsTheAnswerAndSendsNoInvoice(t *testing.T) {
	t.Chdir(t.TempDir())
	assert.Equal(t, "confirmed <nil>\ninvoice for order-42\n<nil>\n", outputOfRun())
	assert.Equal(t, "confirmed <nil>\n<nil>\n", outputOfRun())

	db, err := sqlite.Open(t.Context(), "shop.db", nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	var orders string
	require.NoError(t, db.DB().QueryRowContext(t.Context(), "SELECT group_concat(id) FROM orders").Scan(&orders))
	assert.Equal(t, "order-42", orders)
}
