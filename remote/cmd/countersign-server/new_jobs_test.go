package main

import (
	"net/http"
	"testing"

	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestServerTakesNewJobsUnlessItIsToldNotTo(t *testing.T) {
	t.Parallel()
	file := newPath(t, "shop.db")
	db, err := sqlite.Open(t.Context(), file, nil)
	require.NoError(t, err)
	defer db.Close()
	_, err = db.DB().ExecContext(t.Context(), "INSERT INTO countersign_new_jobs (kind, id, payload) VALUES ('send-invoice', 'order-1', '1')")
	require.NoError(t, err)
	const job = `{"trigger": "send-invoice", "idempotencyId": "order-1"}`

	// A taker would begin with the server, and end its transaction before this claim's wait.
	without := start(t, withToken, "-new-jobs=false", file)
	assert.Empty(t, without.call(t, "ClaimOccurrences", `{"worker": "w", "wait": "0.5s"}`)["jobs"])
	assert.Equal(t, http.StatusNotFound, without.status(t, "GetOccurrence", job))

	with := start(t, withToken, file)
	assert.Len(t, with.call(t, "ClaimOccurrences", `{"worker": "w", "wait": "30s"}`)["jobs"], 1)
	assert.Equal(t, http.StatusOK, with.status(t, "GetOccurrence", job))
}
