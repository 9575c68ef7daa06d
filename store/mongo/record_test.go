package mongo_test

import (
	"context"
	"slices"
	"strconv"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestQueriesOfARecord(t *testing.T) {
	t.Parallel()
	var seen commands
	s := made(t, nil, seen.monitor, "a")
	jobs := 0
	record := func() {
		jobs++
		require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
			return tx.Record(ctx, "ship", strconv.Itoa(jobs), nil)
		}))
	}
	record() // creates the trigger and the queue
	record() // finds the queue
	queries := slices.DeleteFunc(seen.ofUsual(t, record), func(name string) bool { return name != "find" })
	assert.Len(t, queries, 4, "the queue, its last job, the job's id and the trigger")
	_, err := occurrence.NewClient(s, countersign.DefaultScope()).Read(t.Context(), "ship", strconv.Itoa(jobs))
	require.NoError(t, err)
}
