package ops_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func locate(t *testing.T, db store.Backend, text string) ops.Location {
	t.Helper()
	found, err := ops.Locate(t.Context(), db, text, ops.LocateOptions{})
	require.NoError(t, err)
	return found
}

func onlyVerdict(t *testing.T, db store.Backend, text string) ops.Verdict {
	t.Helper()
	stories := locate(t, db, text).Stories
	require.Len(t, stories, 1, text)
	return stories[0].Verdict
}

func TestWorstRecordOfAnOrderDecidesItsVerdict(t *testing.T) {
	shop := incident.New(t, "")
	for order, want := range map[int][2]string{
		incident.Bounced:  {"quarantined", "The job send-invoice order-1 is quarantined since "},
		incident.InDoubt:  {"in_doubt", "The flow checkout order-4 is in doubt: nobody knows whether the call charge has happened."},
		incident.Refused:  {"failed", "The message place-order order-5 was refused by its handler."},
		incident.Parked:   {"parked", "The outbox message mail of order-6 is parked in the outbox since "},
		incident.Observed: {"quarantined", "The partition order-7 of bookkeeping is quarantined"},
	} {
		v := onlyVerdict(t, shop.DB, shop.OrderID(order))
		assert.Equal(t, want[0], v.State)
		assert.Contains(t, v.Text, want[1])
		assert.NotContains(t, v.Text, incident.Secret)
		assert.Equal(t, order != incident.Refused, v.NeedsAttention, v.Text)
	}
	doubt := onlyVerdict(t, shop.DB, "order-4")
	assert.Equal(t, []ops.Action{ops.Found, ops.Absent}, show(t, shop.DB, doubt.Subject).Items[0].Actions)
	assert.Equal(t, doubt, show(t, shop.DB, "message/place-order/order-4").Verdict)
}

func TestVerdictFollowsAJobWithAnotherIDUntilItIsDone(t *testing.T) {
	s := newFlowShop(t, byInput)
	mail := occurrence.Define[string]("mail", occurrence.JobOptions{Backoff: func(int) time.Duration { return time.Minute }})
	failure := errors.New("secret")
	mail.Handle(s.worker, func(context.Context, string, occurrence.Claimed) error { return failure })
	_, err := once.Do(t.Context(), s.db, once.Message{Handler: "place", ID: "order-1"}, func(ctx context.Context, tx *memory.Tx) (int, error) {
		_, err := mail.Record(ctx, tx, "", &occurrence.RecordOptions{ID: "mail-77", Delay: time.Hour})
		return 1, err
	})
	require.NoError(t, err)
	text := func() string { return onlyVerdict(t, s.db, "order-1").Text }
	assert.Regexp(t, `^The job mail mail-77 is scheduled for .* UTC. All else that was found is done.$`, text())
	s.Advance(time.Hour)
	assert.Contains(t, text(), "is due, and waits for a worker")

	kind := locate(t, s.db, "mail").Matches[0].Subject
	require.NoError(t, s.do(kind, ops.Decision{Action: ops.Pause}))
	assert.Contains(t, text(), "can't begin, because its job kind is paused")
	assert.Zero(t, show(t, s.db, kind).Verdict)
	require.NoError(t, s.do(kind, ops.Decision{Action: ops.Resume}))
	assert.Regexp(t, `is retrying since .* UTC: the next attempt is at `, text())

	failure = nil
	s.Advance(time.Hour)
	s.work()
	assert.Equal(t, "The message place order-1 is done. So is the other record that was found.", text())
}

func TestVerdictSaysWhatAFlowWaitsFor(t *testing.T) {
	s := newFlowShop(t, byInput)
	for id, want := range map[string]string{
		"sleeps":    "The flow checkout sleeps sleeps until ",
		"waits":     `The flow checkout waits waits for the signal "settled"`,
		"stuck":     "The flow checkout stuck is held since ",
		"parent":    "The flow part photo of flow:checkout parent is held since ",
		"doubts":    "The flow checkout doubts is in doubt: nobody knows whether the call tip has happened.",
		"fails":     "The flow checkout fails has failed",
		"completes": "The flow checkout completes is done.",
	} {
		s.start(id)
		assert.Contains(t, onlyVerdict(t, s.db, id).Text, want)
	}
}

func TestCallInDoubtOfAGrandchildDecidesTheVerdict(t *testing.T) {
	s := newFlowShop(t, func(s *flowShop, f *flow.Run, input string) (string, error) {
		next, hasChild := map[string]string{"order-1": "middle", "middle": "doubts"}[input]
		if !hasChild {
			return byInput(s, f, input)
		}
		child, err := checkoutFlow.StartChild(f, next, next)
		if err != nil {
			return "", err
		}
		return child.Wait(f, "wait")
	})
	s.start("order-1")
	story := locate(t, s.db, "order-1").Stories[0]
	assert.Equal(t, "The flow checkout doubts of flow:checkout middle of flow:checkout order-1 is in doubt: nobody knows whether the call tip has happened.", story.Verdict.Text)
	assert.Contains(t, subjects(story.Items), story.Verdict.Subject)
}

func TestUnrelatedMatchesKeepTheirOwnVerdictsAndPrefixesGetNone(t *testing.T) {
	shop := incident.New(t, "")
	_, err := incident.Export.Record(t.Context(), shop.DB, incident.Order{}, &occurrence.RecordOptions{ID: "order-4"})
	require.NoError(t, err)
	stories := locate(t, shop.DB, "order-4").Stories
	require.Len(t, stories, 2)
	assert.Equal(t, []string{"in_doubt", "waiting"}, []string{stories[0].Verdict.State, stories[1].Verdict.State})

	prefix := locate(t, shop.DB, "order-")
	assert.Empty(t, prefix.Matches)
	assert.Empty(t, prefix.Stories)
	assert.Len(t, prefix.Similar, 6)

	for n := range 6 {
		_, err := occurrence.Define[int](fmt.Sprint("kind-", n), occurrence.JobOptions{}).Record(t.Context(), shop.DB, n, &occurrence.RecordOptions{ID: "many"})
		require.NoError(t, err)
	}
	many := locate(t, shop.DB, "many")
	assert.Len(t, many.Matches, 6)
	require.Len(t, many.Stories, 1)
	assert.Subset(t, subjects(many.Stories[0].Items), subjects(many.Matches))
	assert.False(t, many.Stories[0].IsCut)
}

func statesOf(steps []ops.FlowStep) (all []string) {
	for _, s := range steps {
		all = append(all, s.Name+" "+s.State)
	}
	return all
}

func TestStoryHasTheProgressOfAFlow(t *testing.T) {
	s := newFlowShop(t, byInput)
	progress := func(flow countersign.Subject) ops.FlowProgress { return show(t, s.db, flow).Flows[0] }
	for id, want := range map[string]string{"sleeps": "cool-off sleeping", "stuck": "ship held", "doubts": "tip in_doubt", "waits": "settlement awaiting_signal"} {
		assert.Equal(t, []string{"charge done", want}, statesOf(progress(s.start(id)).Steps))
	}
	parent := progress(s.start("parent"))
	assert.Equal(t, []string{"charge done", "photos awaiting_children"}, statesOf(parent.Steps))
	assert.Equal(t, []string{"photo held"}, statesOf(parent.Children))
	assert.Equal(t, "part", show(t, s.db, parent.Children[0].Link).Items[0].Flow)
	assert.Contains(t, parent.WaitsFor, "photo")

	failed := progress(s.start("fails"))
	assert.Equal(t, []string{"charge undone"}, statesOf(failed.Steps))
	assert.Equal(t, []string{"charge done"}, statesOf(failed.Undos))

	returns := incident.NewReturns(t, "")
	signals := locate(t, returns.DB, "return-2").Stories[0].Flows[0].Signals
	require.Len(t, signals, 1)
	assert.Equal(t, ops.FlowSignal{Name: "arrived", At: signals[0].At, TakenBy: "parcel"}, signals[0])

	cut, err := ops.Show(t.Context(), s.db, parent.Subject, ops.ShowOptions{Limit: 1})
	require.NoError(t, err)
	assert.Equal(t, 2, cut.Flows[0].Earlier)
}

func TestVerdictOfACutStoryDoesNotSpeakForTheRest(t *testing.T) {
	db := memory.New()
	_, err := once.Do(t.Context(), db, once.Message{Handler: "import", ID: "march"}, func(ctx context.Context, tx *memory.Tx) (_ int, err error) {
		for n := range 120 {
			err = errors.Join(err, tx.Record(ctx, "row", fmt.Sprint(n), n))
		}
		return 0, err
	})
	require.NoError(t, err)
	story := locate(t, db, "march").Stories[0]
	assert.True(t, story.IsCut)
	assert.Contains(t, story.Verdict.Text, "Not all records that belong to it were looked at.")
}

func TestStoreWithoutPrivateReadsHasVerdictsButNoSearchByKey(t *testing.T) {
	shop := incident.New(t, "")
	plain := adapter.Of(shop.DB)
	assert.Equal(t, "in_doubt", onlyVerdict(t, plain, "order-4").State)
	assert.Equal(t, "This store can't be searched for idempotency keys or evidence.", locate(t, plain, shop.DoubtfulKey).Note)
}
