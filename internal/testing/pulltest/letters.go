package pulltest

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// CheckLetterInStore lets a consumer give up the next message of a source, whose queue has no dead-letter destination
// that takes it. The store must then have the body, without a further attempt. The consumer has stopped when
// CheckLetterInStore returns.
func CheckLetterInStore(tb testing.TB, s ack.Source, body []byte) {
	tb.Helper()
	var attempts atomic.Int64
	c := Consume(tb, s, ack.Options{AttemptLimit: 1}, func(context.Context, ack.Message) error {
		attempts.Add(1)
		return errors.New("on purpose")
	})
	var letters []ops.DeadLetter
	Await(tb, "the dead letter in the store", func() bool {
		for key := range c.Refusals() {
			var err error
			letters, err = ops.ReadDeadLetters(tb.Context(), c.ledger, countersign.NewSubject(countersign.DeliverySubject, key))
			require.NoError(tb, err)
		}
		return len(letters) > 0
	})
	c.Stop()
	require.Len(tb, letters, 1)
	assert.False(tb, letters[0].Provisional)
	assert.True(tb, string(body) == string(letters[0].Body), "the dead letter has another body")
	assert.EqualValues(tb, 1, attempts.Load())
}
