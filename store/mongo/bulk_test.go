package mongo_test

import (
	"bytes"
	"context"
	"strconv"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The server takes 16 MiB in one command. The test is not parallel: under the race detector it touches a gigabyte of
// memory, and beside other tests that can take longer than the store waits for a reply.
func TestWritesThatExceedOneCommand(t *testing.T) {
	tier.Slow(t)
	s := made(t, nil, nil)
	const answers = 17<<20/once.MaxAnswerBytes + 1
	answer := bytes.Repeat([]byte("1"), once.MaxAnswerBytes)
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
		for i := range answers {
			if err := tx.RecordAnswer(ctx, once.Record{Key: once.Key{Handler: "h", ID: strconv.Itoa(i)}, Answer: answer}); err != nil {
				return err
			}
		}
		return nil
	}))
	assert.Equal(t, answers, countDocuments(t, rowsOf(s), inTable("answers")))
}
