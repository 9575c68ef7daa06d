package ops_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLongerIDDoesNotHideARecordWithoutAnIndex(t *testing.T) {
	db := memory.New()
	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "paid", Key: "customer-1", ID: "order-47"}))
	for _, m := range []once.Message{{Handler: "POST /orders", ID: `"ann" order-48`}, {Handler: "place", ID: "order-471"}, {Handler: "place", ID: "order-481"}} {
		_, err := once.Do(t.Context(), db, m, func(context.Context, *memory.Tx) (int, error) { return 1, nil })
		require.NoError(t, err)
	}
	for id, want := range map[string]string{"order-47": "The outbox message paid", "order-48": "The message POST /orders"} {
		assert.Contains(t, onlyVerdict(t, db, id).Text, want)
		similar := countersign.NewSubject(countersign.MessageSubject, "place", id+"1")
		assert.Equal(t, []countersign.Subject{similar}, subjects(locate(t, db, id).Similar))
	}
	assert.Empty(t, locate(t, db, "order-").Note, "the note is for a search that finds nothing")
}

func TestResultOfAFlowsCallIsFoundAlsoIfAnOperatorHasGivenIt(t *testing.T) {
	s := newFlowShop(t, byInput)
	s.start("doubts")
	call := s.item(onlyVerdict(t, s.db, "doubts").Subject)
	require.NoError(t, s.do(call.Subject, ops.Decision{Action: ops.Found, Seen: call.Seen, Evidence: `"ch_1"`}))
	for _, result := range []string{"ch_1", "secret"} {
		found, err := ops.Locate(t.Context(), s.db, result, ops.LocateOptions{ShowOptions: ops.ShowOptions{Payloads: true}})
		require.NoError(t, err)
		require.Len(t, found.Stories, 1, result)
		assert.Contains(t, found.Stories[0].Verdict.Text, "The flow checkout doubts")
	}
}

func TestSearchSaysWhichKeysItCannotFind(t *testing.T) {
	s := newFlowShop(t, byInput)
	s.start("completes")
	key := jobstep.ProviderKey("a job", "a step that has stored nothing")
	for _, isScan := range []bool{false, true} {
		found, err := ops.Locate(t.Context(), s.db, key, ops.LocateOptions{Scan: isScan})
		require.NoError(t, err)
		assert.Contains(t, found.Note, "a step that has never succeeded")
	}
	assert.NotContains(t, locate(t, s.db, "order-1").Note, "never succeeded")
}
