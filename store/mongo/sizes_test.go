package mongo_test

import (
	"fmt"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

func TestSizesOfALargeCollectionComeFromASample(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := newConvertible(t)
	s := c.shard()
	require.NoError(t, createOwners(t.Context(), s, "ann", "bob"))
	var answers []bson.M
	for i := range 10_500 {
		answers = append(answers, bson.M{"_id": fmt.Sprintf("answers\x00h\x00%d\x00", i)})
	}
	_, err := c.collection("sharded").InsertMany(t.Context(), answers)
	require.NoError(t, err)

	storage, err := ops.ReadStorage(t.Context(), s)
	require.NoError(t, err)
	kinds := map[string]ops.RecordKind{}
	for _, k := range storage.Kinds {
		kinds[k.Name] = k
	}
	assert.InEpsilon(t, 10_500, kinds["answers"].Rows, 0.05)
	assert.True(t, kinds["answers"].RowsEstimated && kinds["answers"].BytesEstimated)
	assert.Positive(t, kinds["answers"].Bytes)
	assert.EqualValues(t, 2, kinds["owners"].Rows, "what a sample misses is counted")
	assert.False(t, kinds["owners"].RowsEstimated)
}
