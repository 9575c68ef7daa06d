package mongo_test

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// In a caller's transaction, a record can't be deferred.
func TestQueriesOfARecord(t *testing.T) {
	t.Parallel()
	var seen commands
	s := made(t, withoutNotices, seen.monitor, "a")
	jobs := 0
	record := func() {
		jobs++
		require.NoError(t, callersTx{s}.Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
			return tx.(*mongo.Tx).Record(ctx, "ship", strconv.Itoa(jobs), nil)
		}))
	}
	record() // creates the trigger and the queue
	record() // finds the queue
	queries := slices.DeleteFunc(seen.ofUsual(t, record), func(name string) bool { return name != "find" && name != "aggregate" })
	assert.Len(t, queries, 1, "one command has the rows that are found by their keys, the queue's last job, and the trigger")
	_, err := occurrence.NewClient(s, countersign.DefaultScope()).Read(t.Context(), "ship", strconv.Itoa(jobs))
	require.NoError(t, err)
}

// bench/README.md lists this number. It adds one for a write of the handler's.
func TestCommandsOfACompletion(t *testing.T) {
	t.Parallel()
	var seen commands
	s := made(t, withoutNotices, seen.monitor)
	warmUp(t, s)
	claimed, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Max: 1, Lease: time.Hour})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	before := len(seen.names())
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error { return claimed[0].Complete(ctx, tx) }))
	sent := slices.DeleteFunc(seen.names()[before:], func(name string) bool { return name == "hello" }) // asks for the time
	assert.Equal(t, []string{"aggregate", "bulkWrite", "commitTransaction"}, sent)
}
