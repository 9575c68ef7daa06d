package ops_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A subscriber is a flowShop that also has the long flow of package incident.
type subscriber struct {
	*flowShop
	*incident.Subscriptions
}

func newSubscriber(t *testing.T) subscriber {
	shop := newFlowShop(t, byInput)
	return subscriber{shop, incident.NewSubscriptions(t, shop.db)}
}

func (s subscriber) story() ops.Story { return show(s.t, s.db, s.Subject) }

func (s subscriber) decide(d ops.Decision) (ops.Item, error) {
	d.Subject = s.Subject
	d.Operator = "ann"
	d.Reason = "why"
	i, err := ops.Do(s.t.Context(), s.db, d)
	s.Work(s.t)
	return i, err
}

func stepsInWords(steps []ops.FlowStep) (all []string) {
	for _, s := range steps {
		all = append(all, strings.TrimSpace(fmt.Sprint(s.Round, " ", s.Name, " ", s.State, " ", s.Winner)))
	}
	return all
}

func TestStoryOpensOnTheCurrentRound(t *testing.T) {
	s := newSubscriber(t)
	s.Send(t, "plan", "secret-a")
	assert.Equal(t, []string{"1 report done", `1 wait done signal "plan"`, "1 charge done"}, stepsInWords(s.story().Flows[0].Previous))
	s.Advance(31 * 24 * time.Hour)
	s.Work(t)

	story := s.story()
	p := story.Flows[0]
	assert.Equal(t, 3, p.Round)
	assert.Equal(t, []string{"3 wait awaiting_signal"}, stepsInWords(p.Steps))
	assert.Equal(t, []string{"2 report done", "2 wait timed_out", "2 charge done"}, stepsInWords(p.Previous))
	assert.Equal(t, []string{"1 report done"}, stepsInWords(p.OlderChildren))
	assert.Equal(t, `signal "plan" or signal "end"`, p.Steps[0].Of)
	assert.Equal(t, []string{"plan", "end"}, story.AwaitedSignals)
	assert.WithinDuration(t, p.BeganAt.Add(30*24*time.Hour), p.Steps[0].Until, time.Minute)
	assert.Contains(t, story.Verdict.Text, "sub-1, in its round 3, waits for")
	assert.Contains(t, story.Verdict.Text, "at most until "+p.Steps[0].Until.UTC().Format(time.DateTime), "and not until its next check")
	assert.NotZero(t, p.StatusAt)
	assert.Nil(t, p.Input)
	assert.Nil(t, p.Status)
	for _, e := range story.Entries {
		assert.False(t, e.Failed, e.Detail)
		assert.NotContains(t, e.Detail, "countersign.")
	}

	for _, step := range slices.Concat(p.Children, p.Previous[:1], p.OlderChildren) {
		child := show(t, s.db, step.Link)
		assert.Equal(t, s.Subject, child.Items[0].Cause)
		assert.NotContains(t, child.Items[0].Title, "countersign.")
	}
	story, err := ops.Show(t.Context(), s.db, s.Subject, ops.ShowOptions{Payloads: true})
	require.NoError(t, err)
	assert.Equal(t, `"secret-a"`, string(story.Flows[0].Input))
	assert.Equal(t, `"on secret-a"`, string(story.Flows[0].Status))
}

func TestStoryOfManyRoundsIsShortAndFindsAHeldChild(t *testing.T) {
	tier.Slow(t)
	s := newSubscriber(t)
	s.Send(t, "plan", "unmetered")
	s.Send(t, "plan", slices.Repeat([]string{"basic"}, 100)...)
	story := s.story()
	assert.Equal(t, "held", story.Verdict.State)
	assert.Contains(t, story.Verdict.Text, "report (round 2) of ")
	assert.Less(t, len(story.Items), 20)
	assert.Less(t, len(story.Entries), 10)
	assert.Equal(t, 90, story.Flows[0].Older)

	all, err := ops.Show(t.Context(), s.db, s.Subject, ops.ShowOptions{Limit: -1})
	require.NoError(t, err)
	assert.Len(t, all.Flows[0].OlderChildren, 100)
}

func TestStoryOfManyRoundsFindsTheStuckJobOfALateRound(t *testing.T) {
	tier.Slow(t)
	const rounds, stuck = 130, 115
	s := newFlowShop(t, byInput)
	db, worker := s.db, s.worker
	mail := occurrence.Define[int]("reminder", occurrence.JobOptions{Attempts: 1})
	mail.Handle(worker, func(_ context.Context, n int, _ occurrence.Claimed) error {
		if n == stuck {
			return errors.New("no such address")
		}
		return nil
	})
	next := flow.NewSignal[bool]("next")
	reminders := flow.Define[int, bool]("reminders", flow.Options{})
	reminders.Handle(worker, func(f *flow.Run, n int) (bool, error) {
		if _, err := next.Await(f, "wait", time.Hour); err != nil {
			return false, err
		}
		_, err := flow.Step(f, "remind", func(ctx context.Context, _ string) (bool, error) {
			_, err := mail.Record(ctx, db, n, &occurrence.RecordOptions{ID: fmt.Sprint("number-", n)})
			return true, err
		})
		if err != nil {
			return false, err
		}
		return reminders.Continue(f, n+1)
	})
	ref, err := reminders.Start(t.Context(), db, 1, &occurrence.RecordOptions{ID: "ann"})
	require.NoError(t, err)
	for range rounds {
		s.Advance(time.Minute)
		require.NoError(t, next.Send(t.Context(), db, ref, true))
		_, err := worker.RunDue(t.Context())
		require.NoError(t, err)
	}

	story := show(t, db, countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.DefaultScope(), reminders.Trigger(), "ann")))
	assert.Equal(t, "quarantined", story.Verdict.State)
	assert.Less(t, len(story.Items), 20)
	assert.True(t, slices.ContainsFunc(story.Items, func(i ops.Item) bool { return strings.HasSuffix(i.Title, fmt.Sprint("number-", rounds)) }))
}

func TestFailedChildOfAnOldRoundDoesNotLookDone(t *testing.T) {
	failing := flow.Define[string, string]("failing", flow.Options{})
	s := newFlowShop(t, func(_ *flowShop, f *flow.Run, input string) (string, error) {
		if input == "a" {
			if _, err := failing.StartChild(f, "try", ""); err != nil {
				return "", err
			}
		}
		if err := flow.Sleep(f, "day", 24*time.Hour); err != nil {
			return "", err
		}
		return checkoutFlow.Continue(f, "")
	})
	failing.Handle(s.worker, func(*flow.Run, string) (string, error) { return "", errDeclined })
	subject := s.start("a")
	for range 2 {
		s.Advance(25 * time.Hour)
		s.work()
	}
	story := show(t, s.db, subject)
	assert.Equal(t, []string{"1 try failed"}, stepsInWords(story.Flows[0].OlderChildren))
	assert.Equal(t, []string{"2 day done"}, stepsInWords(story.Flows[0].Previous))
	assert.Equal(t, "waiting", story.Verdict.State, "the flow has gone on")
}

func TestOperatorSendsASignal(t *testing.T) {
	s := newSubscriber(t)
	send := ops.Decision{Action: ops.Signal, Signal: "plan", Value: `"secret"`, SignalID: "call-7", Seen: s.story().Items[0].Seen, DryRun: true}
	assert.Contains(t, s.story().Items[0].Actions, ops.Signal)
	_, err := s.decide(send)
	require.NoError(t, err)
	assert.Equal(t, 1, s.story().Flows[0].Round)

	send.DryRun = false
	for _, isDuplicate := range []bool{false, true} {
		i, err := s.decide(send)
		require.NoError(t, err)
		assert.Equal(t, isDuplicate, i.IsDuplicate)
		assert.Equal(t, 2, s.story().Flows[0].Round)
	}
	send.SignalID = "call-8"
	_, err = s.decide(send)
	require.ErrorAs(t, err, new(*ops.ChangedError))

	page, err := ops.ListActs(t.Context(), s.db, ops.ActFilter{Action: ops.Signal, Record: "sub-1"})
	require.NoError(t, err)
	require.Len(t, page.Acts, 1)
	assert.Contains(t, page.Acts[0].String(), "ann sent it a signal")
	text, err := json.Marshal(page)
	require.NoError(t, err)
	assert.NotContains(t, string(text), "secret")
}

func TestSignalsThatCannotBeSentAreRefused(t *testing.T) {
	tier.Slow(t)
	s := newSubscriber(t)
	send := func(name, value string) error {
		_, err := s.decide(ops.Decision{Action: ops.Signal, Signal: name, Value: value})
		return err
	}
	largest := `"` + strings.Repeat("x", 1<<20-2) + `"`
	require.ErrorContains(t, send("plan", "gold"), "not JSON")
	require.ErrorContains(t, send("plan", ""), "not JSON")
	require.ErrorIs(t, send("", "1"), countersign.ErrMalformed)
	require.ErrorAs(t, send("plan", largest+" "), new(*countersign.LimitError))
	nobody := countersign.NewSubject(countersign.JobSubject, strings.Repeat("0", 64))
	require.ErrorAs(t, s.do(nobody, ops.Decision{Action: ops.Signal, Signal: "plan", Value: "1"}), new(*ops.UnknownSubjectError))
	_, err := ops.DoAll(t.Context(), s.db, ops.Decision{Action: ops.Signal, Signal: "plan", Value: "1", Operator: "ann", Reason: "why"}, []ops.Item{{Subject: s.Subject}, {Subject: nobody}}, nil)
	require.ErrorContains(t, err, "signal's id")

	for range 16 {
		require.NoError(t, send("photo", largest))
	}
	err = send("photo", "1")
	require.ErrorContains(t, err, "The flow is full")
	require.NotErrorIs(t, err, countersign.ErrMalformed)

	_, err = s.decide(ops.Decision{Action: ops.Abort})
	require.NoError(t, err)
	require.ErrorContains(t, send("plan", "1"), "ended without undoing")
}

func TestClosedSignalIsRefused(t *testing.T) {
	s := newFlowShop(t, func(_ *flowShop, f *flow.Run, input string) (string, error) {
		if input == "later" {
			return "", flow.Sleep(f, "day", 24*time.Hour)
		}
		if _, err := settled.AwaitOnly(f, "settlement", 0); err != nil {
			return "", err
		}
		return checkoutFlow.Continue(f, "later")
	})
	subject := s.start("a")
	send := ops.Decision{Action: ops.Signal, Signal: "settled", Value: `"paid"`}
	require.NoError(t, s.do(subject, send))
	err := s.do(subject, send)
	require.ErrorIs(t, err, countersign.ErrRefused)
	require.ErrorContains(t, err, "a wait in round 1 has closed it")
}

func TestOutcomeReachesOnlyItsRound(t *testing.T) {
	s := newSubscriber(t)
	assert.Equal(t, []ops.OpenStep{{Name: "wait", Round: 1, NeedsError: true}}, s.story().OpenSteps)
	s.Send(t, "plan", "unpaid")
	for round := 1; round <= 2; round++ {
		require.Equal(t, []ops.OpenStep{{Name: "charge", Round: round}}, s.story().OpenSteps)
		give := ops.Decision{Action: ops.GiveOutcome, Step: "charge", Round: round, Result: "7"}
		_, err := s.decide(give)
		require.NoError(t, err)
		s.Send(t, "plan", "unpaid")
		_, err = s.decide(give)
		require.ErrorContains(t, err, fmt.Sprintf("is one of round %d, and the flow is in round %d", round, round+1))
	}
}

func TestFirstTakesAResultInPlaceOfASignalThatDoesNotFit(t *testing.T) {
	s := newSubscriber(t)
	_, err := s.decide(ops.Decision{Action: ops.Signal, Signal: "plan", Value: "7"})
	require.NoError(t, err)
	require.Equal(t, []ops.OpenStep{{Name: "wait", Round: 1}}, s.story().OpenSteps)
	_, err = s.decide(ops.Decision{Action: ops.GiveOutcome, Step: "wait", Result: `"` + strings.Repeat("x", 1<<20-10) + `"`})
	require.NoError(t, err)
	assert.Equal(t, 2, s.story().Flows[0].Round)
}

func TestOverlookedSignalsAreShownAndDeleted(t *testing.T) {
	s := newSubscriber(t)
	s.Send(t, "plna", "gold")
	s.Send(t, "plan", "basic")
	signal := s.story().Flows[0].Signals[0]
	assert.Equal(t, ops.FlowSignal{Name: "plna", At: signal.At, IsCarriedOver: true}, signal)
	s.Send(t, "plan", "basic")
	story := s.story()
	assert.Equal(t, []ops.FlowSignal{{Name: "plna", At: signal.At, IsCarriedOver: true, IsOverlooked: true, IsUnread: true}}, story.Flows[0].Signals)
	assert.Equal(t, "unread", story.Verdict.State)

	s.Send(t, "plan", "unpaid")
	assert.Equal(t, "held", s.story().Verdict.State, "that is worse")
	_, err := s.decide(ops.Decision{Action: ops.Dismiss})
	require.NoError(t, err)
	assert.Len(t, s.story().Flows[0].Signals, 1, "only the one that it has taken")
	assert.NotContains(t, s.story().Items[0].Actions, ops.Dismiss)
}

func TestVerdictHasTheWarningOfAFlow(t *testing.T) {
	s := newFlowShop(t, func(_ *flowShop, f *flow.Run, _ string) (string, error) { return checkoutFlow.Continue(f, "") })
	subject := s.start("a")
	for range 20 {
		s.Advance(time.Second)
		s.work()
	}
	verdict := show(t, s.db, subject).Verdict
	assert.Equal(t, "warned", verdict.State)
	assert.True(t, verdict.NeedsAttention)
	assert.Contains(t, verdict.Text, "without waiting")
}

// inSecondRound returns a handler that continues at once, and then does what another one does.
func inSecondRound(then func(*flowShop, *flow.Run, string) (string, error)) func(*flowShop, *flow.Run, string) (string, error) {
	return func(s *flowShop, f *flow.Run, input string) (string, error) {
		if input, isLater := strings.CutPrefix(input, "later:"); isLater {
			return then(s, f, input)
		}
		return checkoutFlow.Continue(f, "later:"+input)
	}
}

func (s *flowShop) startInSecondRound(id string) countersign.Subject {
	subject := s.start(id)
	s.Advance(2 * time.Second)
	s.work()
	return subject
}

func TestActsWorkInALaterRound(t *testing.T) {
	s := newFlowShop(t, inSecondRound(byInput))
	sleeps := s.startInSecondRound("sleeps")
	require.NoError(t, s.do(sleeps, ops.Decision{Action: ops.Run, Seen: s.item(sleeps).Seen}))
	assert.Equal(t, "completed", s.item(sleeps).State)

	stuck := s.startInSecondRound("stuck")
	require.NoError(t, s.do(stuck, ops.Decision{Action: ops.Retry}))
	assert.Equal(t, 2, show(t, s.db, stuck).Flows[0].Steps[1].Attempts)
	require.NoError(t, s.do(stuck, ops.Decision{Action: ops.Undo}))
	assert.Equal(t, []string{"2 charge done"}, stepsInWords(show(t, s.db, stuck).Flows[0].Undos))

	doubts := s.startInSecondRound("doubts")
	story := show(t, s.db, doubts)
	assert.Contains(t, story.Verdict.Text, "whether the call tip (round 2) has happened")
	call := s.item(story.Verdict.Subject)
	require.NoError(t, s.do(call.Subject, ops.Decision{Action: ops.Found, Evidence: `"t-1"`, Seen: call.Seen}))
	assert.Equal(t, "completed", s.item(doubts).State)
}

func TestUndoOfALaterRoundIsDoneByHand(t *testing.T) {
	s := newFlowShop(t, inSecondRound(func(_ *flowShop, f *flow.Run, _ string) (string, error) {
		if _, err := flow.Step(f, "book", succeeds, flow.UndoStep(func(context.Context, string, string) error { return errors.New("away") })); err != nil {
			return "", err
		}
		return "", errDeclined
	}))
	subject := s.startInSecondRound("a")
	require.Equal(t, []ops.OpenStep{{Name: "book", IsUndo: true, Round: 2}}, show(t, s.db, subject).OpenSteps)
	require.NoError(t, s.do(subject, ops.Decision{Action: ops.GiveOutcome, Step: "book", Round: 2}))
	assert.Equal(t, "failed", s.item(subject).State)
}

func TestStoryTellsOfAnOvertakenCancellation(t *testing.T) {
	s := newFlowShop(t, inSecondRound(func(_ *flowShop, f *flow.Run, _ string) (string, error) {
		if _, err := flow.Step(f, "ship", fails(errors.New("timeout")), flow.Irreversible); err != nil {
			return "", err
		}
		if err := flow.Sleep(f, "day", 24*time.Hour); err != nil {
			return "", err
		}
		return checkoutFlow.Continue(f, "later:")
	}))
	subject := s.startInSecondRound("a")
	require.NoError(t, s.do(subject, ops.Decision{Action: ops.Undo}))
	assert.False(t, show(t, s.db, subject).Flows[0].IsOvertaken)
	require.NoError(t, s.do(subject, ops.Decision{Action: ops.GiveOutcome, Step: "ship", Result: `"L7"`}))
	story := show(t, s.db, subject)
	assert.True(t, story.Flows[0].IsOvertaken)
	assert.Contains(t, story.Verdict.Text, "cancelled too late to be undone")

	s.Advance(25 * time.Hour)
	s.work()
	story = show(t, s.db, subject)
	assert.Equal(t, "cancelled", story.Verdict.State)
	assert.Contains(t, story.Verdict.Text, "its steps were not undone")
}
