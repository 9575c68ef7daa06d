package ops_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestVerdictBlamesNoWorkerForAConcurrencyThatIsUsedUp(t *testing.T) {
	s := newFlowShop(t, byInput)
	ship := s.kind("ship", nil)
	s.record(ship, occurrence.RecordOptions{ID: "order-1"})
	s.record(ship, occurrence.RecordOptions{ID: "order-2"})
	assert.Contains(t, onlyVerdict(t, s.db, "order-2").Text, "waits for a worker")

	_, err := s.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Triggers: []string{"ship"}})
	require.NoError(t, err)
	assert.Contains(t, onlyVerdict(t, s.db, "order-2").Text, "is due, and waits because the concurrency of its job kind is used up")

	s.Advance(occurrence.MaxLease) // that worker has died
	assert.Contains(t, onlyVerdict(t, s.db, "order-2").Text, "waits for a worker")
}

func TestVerdictPromisesNoAttemptWhileTheJobKindIsPaused(t *testing.T) {
	s := newFlowShop(t, byInput)
	mail := occurrence.Define[string]("mail", occurrence.JobOptions{Backoff: func(int) time.Duration { return time.Hour }})
	mail.Handle(s.worker, func(context.Context, string, occurrence.Claimed) error { return errors.New("timeout") })
	s.record(mail, occurrence.RecordOptions{ID: "retries"})
	s.record(mail, occurrence.RecordOptions{ID: "later", Delay: time.Hour})
	s.work()
	require.NoError(t, s.do(locate(t, s.db, "mail").Matches[0].Subject, ops.Decision{Action: ops.Pause}))

	retries := onlyVerdict(t, s.db, "retries")
	assert.Equal(t, "The job mail retries has failed, and is not tried again while its job kind is paused.", retries.Text)
	assert.Equal(t, "paused", retries.State)
	later := onlyVerdict(t, s.db, "later")
	assert.Regexp(t, `is scheduled for .*, but its job kind is paused.$`, later.Text)
	assert.Equal(t, "waiting", later.State)
}

func TestVerdictSaysWhetherAFlowIsUndone(t *testing.T) {
	s := newFlowShop(t, func(_ *flowShop, f *flow.Run, input string) (string, error) {
		undo := flow.UndoStep(func(context.Context, string, string) error { return errors.New("timeout") })
		if _, err := flow.Step(f, "reserve", succeeds, undo); err != nil {
			return "", err
		}
		if input == "fails" {
			return "", errDeclined
		}
		return settled.Await(f, "settlement", 0)
	})
	s.start("fails")
	assert.Contains(t, onlyVerdict(t, s.db, "fails").Text, "The flow checkout fails has failed, and is being undone. It is held since ")

	require.NoError(t, s.do(s.start("aborted"), ops.Decision{Action: ops.Abort}))
	assert.Regexp(t, `was cancelled at .*, and its steps were not undone.$`, onlyVerdict(t, s.db, "aborted").Text)

	_, err := ops.Do(t.Context(), s.db, ops.Decision{Subject: s.start("cancelled"), Action: ops.Undo, Operator: "ann", Reason: "why"})
	require.NoError(t, err)
	assert.Equal(t, "The flow checkout cancelled was cancelled, and is being undone. It is due, and waits for a worker.", onlyVerdict(t, s.db, "cancelled").Text)
}

func TestVerdictOfAnOutboxMessageHasTheQueueBehindAFailure(t *testing.T) {
	db := memory.New()
	sendMessages(t, db, "stock", "depot", 300)
	failed := failFirstMessage(t, db, false)
	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "paid", Key: "depot", ID: "order-1"}))
	for _, id := range []string{"depot", "order-1"} {
		story := locate(t, db, id).Stories[0]
		assert.Equal(t, failed, story.Verdict.Subject)
		assert.Equal(t, failed, story.Items[1].Subject)
		assert.Contains(t, story.Items[1].Note, "300 more messages wait behind it.")
	}
	assert.Contains(t, onlyVerdict(t, db, "order-1").Text,
		"The outbox message paid with the key depot waits behind an earlier one, because their order is kept. The outbox message stock with the key depot is retrying")
}

func TestFailedOutboxMessageDoesNotDecideForATimerWhoseTimeHasNotCome(t *testing.T) {
	db := memory.New()
	effects := []durable.Intent{{ID: "a", Kind: "mail", Payload: payload}, {ID: "b", Kind: "remind", Payload: payload, NotBefore: time.Now().Add(24 * time.Hour)}}
	_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: "o", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload), Effects: effects})
	require.NoError(t, err)
	failFirstMessage(t, db, false)
	assert.Contains(t, show(t, db, "effect/o/b").Verdict.Text, "The outbox message remind of o is scheduled for ")
}
