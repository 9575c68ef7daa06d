package ops_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var relayFlow = flow.Define[string, string]("forward", flow.Options{})

// newBank returns a shop whose checkouts are transfers. The input is "credit", "sleep", or a way and the order key of a child.
func newBank(t *testing.T) *flowShop {
	s := newFlowShop(t, transfer)
	relayFlow.Handle(s.worker, func(f *flow.Run, account string) (string, error) { return transfer(s, f, "await "+account) })
	return s
}

func transfer(_ *flowShop, f *flow.Run, input string) (string, error) {
	way, account, _ := strings.Cut(input, " ")
	switch way {
	case "credit":
		return "done", nil
	case "sleep":
		return "", flow.Sleep(f, "pause", time.Hour)
	case "forward":
		child, _ := relayFlow.StartChild(f, "forward", account)
		return child.Wait(f, "forwarded")
	}
	child, _ := checkoutFlow.StartChild(f, "credit", "credit", flow.OrderKey(account))
	if way == "leave" { // it awaits only another child
		child, _ = checkoutFlow.StartChild(f, "other", "sleep")
	}
	return child.Wait(f, "credited")
}

// startTransfers starts flows whose ids and order keys are their positions, and runs what is due.
func (s *flowShop) startTransfers(inputs ...string) {
	s.t.Helper()
	for n, input := range inputs {
		s.startWithKey(fmt.Sprint(n), fmt.Sprint(n), input)
	}
	s.work()
}

func (s *flowShop) startWithKey(id, key, input string) {
	s.t.Helper()
	_, err := checkoutFlow.Start(s.t.Context(), s.db, input, &occurrence.RecordOptions{ID: id, OrderKey: key})
	require.NoError(s.t, err)
}

func ring(n int) (inputs []string) {
	for i := range n {
		inputs = append(inputs, fmt.Sprint("await ", (i+1)%n))
	}
	return inputs
}

func TestOnlyCyclesOfOrderKeysAreDeadlocks(t *testing.T) {
	for name, c := range map[string]struct {
		inputs     []string
		deadlocked int
	}{
		"two transfers":              {ring(2), 4},
		"a long ring":                {ring(30), 60},
		"through another kind":       {[]string{"forward 1", "await 0"}, 5},
		"a chain into a cycle":       {[]string{"await 1", "await 0", "await 0", "await 2"}, 4},
		"two cycles and a chain":     {[]string{"await 1", "await 0", "await 3", "await 2", "await 2"}, 8},
		"a chain":                    {[]string{"await 1", "await 2", "sleep"}, 0},
		"a child that is not waited": {[]string{"leave 1", "await 0"}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := newBank(t)
			s.startTransfers(c.inputs...)
			listed := listAll(t, s.db, ops.Filter{Limit: 7})
			assert.Len(t, listed, c.deadlocked)
			marked := 0
			for _, i := range listAll(t, s.db, ops.Filter{State: "waiting", Limit: 1}) {
				if i.IsDeadlocked {
					marked++
					assert.Contains(t, subjects(listed), i.Subject)
				}
			}
			assert.Equal(t, c.deadlocked, marked)
			counts, err := ops.Count(t.Context(), s.db, ops.Filter{Kind: countersign.JobSubject})
			require.NoError(t, err)
			assert.Subset(t, counts, []ops.StateCount{{Count: c.deadlocked}, {State: "deadlocked", Count: c.deadlocked}})
			assert.Len(t, listAll(t, s.db, ops.Filter{Name: "forward"}), strings.Count(c.inputs[0], "forward"))
		})
	}
}

func TestDeadlockIsNamedUntilAFlowIsCancelled(t *testing.T) {
	s := newBank(t)
	s.startWithKey("a", "a", "await b")
	s.startWithKey("b", "b", "await a")
	for n := range 40 { // they come before the child
		s.startWithKey(fmt.Sprint("later-", n), "a", "credit")
	}
	s.work()
	for range 3 {
		status := s.status("checkout")
		assert.Equal(t, [2]int{4, 4}, [2]int{status.Stuck, status.Deadlocked})
		assert.Contains(t, status.Note, `4 flows are deadlocked in a cycle of order keys ("a", "b" and 2 more): cancel and undo one`)
		s.Advance(48 * time.Hour)
		assert.Equal(t, 4, s.status("checkout").Stuck, "the parents are due for a look at their children")
		s.work()
	}
	listed := listAll(t, s.db, ops.Filter{State: "deadlocked"})
	assert.Contains(t, listed[0].Note, string(listed[3].Subject)+" has not begun")
	verdict := show(t, s.db, listed[0].Subject).Verdict
	assert.Equal(t, "deadlocked", verdict.State)
	assert.True(t, verdict.NeedsAttention)
	later, err := ops.Find(t.Context(), s.db, "later-7")
	require.NoError(t, err)
	assert.Contains(t, show(t, s.db, later[0].Subject).Verdict.Text, "is deadlocked")

	require.NoError(t, s.do(listed[0].Subject, ops.Decision{Action: ops.Undo}))
	s.requireResult("b", "done")
	assert.Empty(t, listAll(t, s.db, ops.Filter{State: "waiting"}))
}

func TestEachOfferOfARetryWarnsOfAnOldStep(t *testing.T) {
	s := newFlowShop(t, byInput)
	subject := s.start("stuck")
	s.Advance(24 * time.Hour)
	s.work()
	early := listAll(t, s.db, ops.Filter{})
	assert.Zero(t, early[0].OldStep)
	assert.NotContains(t, s.status("checkout").Note, "key")

	s.Advance(time.Second)
	const warning = "may have forgotten its key"
	story := show(t, s.db, subject)
	dry, err := ops.Do(t.Context(), s.db, ops.Decision{Action: ops.Retry, Subject: subject, Operator: "ann", Reason: "r", DryRun: true})
	require.NoError(t, err)
	found, err := ops.Find(t.Context(), s.db, "stuck")
	require.NoError(t, err)
	listed := listAll(t, s.db, ops.Filter{})
	for _, i := range []ops.Item{story.Items[0], dry, found[0], listed[0]} {
		assert.Equal(t, ops.OpenStep{Name: "ship", Round: 1}, i.OldStep)
		assert.Contains(t, i.Note, warning)
		assert.Contains(t, i.Actions, ops.GiveOutcome)
	}
	assert.Contains(t, story.Verdict.Text, warning)
	assert.Contains(t, ownEntries(story), "step|ship: open, 1 failed attempt|the carrier is away|")
	assert.Contains(t, s.status("checkout").Note, "give the step its outcome instead of a retry")

	outcome, err := ops.DoAll(t.Context(), s.db, decide(ops.Retry), early, nil)
	require.NoError(t, err)
	assert.Len(t, outcome.Changed, 1, "that preview had no warning")
	outcome, err = ops.DoAll(t.Context(), s.db, decide(ops.Retry), listed, nil)
	require.NoError(t, err)
	assert.Equal(t, []countersign.Subject{subject}, subjects(outcome.Risked))
	s.work()
	assert.Contains(t, s.item(subject).Note, warning, "the age counts from the first attempt")
}

func TestOnlyAStepWithAKeyCanBeOld(t *testing.T) {
	away := errors.New("away")
	s := newFlowShop(t, func(_ *flowShop, f *flow.Run, input string) (string, error) {
		switch input {
		case "reads":
			return flow.Step(f, "ask", fails(away), flow.Repeatable)
		case "polls":
			return flow.Step(f, "ask", fails(occurrence.NotYet(100*time.Hour, away)))
		case "sleeps":
			_ = flow.Sleep(f, "pause", 47*time.Hour)
			return flow.Step(f, "ask", fails(away))
		}
		_, _ = flow.Step(f, "charge", succeeds, flow.UndoStep(func(context.Context, string, string) error { return away }))
		return "", errDeclined
	})
	want := map[countersign.Subject]ops.OpenStep{
		s.start("reads"): {}, s.start("sleeps"): {}, s.start("polls"): {Name: "ask", Round: 1}, s.start("undoes"): {Name: "charge", IsUndo: true, Round: 1},
	}
	s.Advance(48 * time.Hour)
	s.work()
	got := map[countersign.Subject]ops.OpenStep{}
	for _, i := range listAll(t, s.db, ops.Filter{State: "waiting"}) {
		got[i.Subject] = i.OldStep
	}
	assert.Equal(t, want, got)
}

func TestUnreadSignalsNeedAttentionUntilTheyAreDismissed(t *testing.T) {
	s := newFlowShop(t, byInput)
	ends := map[string]ops.Action{"completed": "", "undone": ops.Undo, "aborted": ops.Abort}
	flows := map[string]countersign.Subject{}
	for id, action := range ends {
		flows[id] = s.start(id)
		for range 2 {
			require.NoError(t, settled.Send(t.Context(), s.db, checkoutFlow.Ref(id), "secret"))
		}
		assert.Zero(t, s.item(flows[id]).Unread, "it can still take them")
		if action != "" {
			require.NoError(t, s.do(flows[id], ops.Decision{Action: action}))
		}
		s.work()
	}
	status := s.status("checkout")
	assert.Equal(t, ops.Backlog{Kind: "job", Name: status.Name, Flow: "checkout", Unread: 3, Note: "3 flows have ended with unread signals"}, status)
	overview, err := ops.ReadOverview(t.Context(), s.db)
	require.NoError(t, err)
	assert.Len(t, overview.NeedsAttention(0), 1)
	assert.Len(t, listAll(t, s.db, ops.Filter{Limit: 1}), 3)

	story := show(t, s.db, flows["completed"])
	assert.Equal(t, "The flow checkout completed is done, but has left 1 signal unread.", strings.SplitAfter(story.Verdict.Text, ".")[0])
	assert.True(t, story.Verdict.NeedsAttention)
	assert.Contains(t, ownEntries(story), "signal|settled, number 2, unread||")
	assert.Equal(t, []bool{false, true}, []bool{story.Flows[0].Signals[0].IsUnread, story.Flows[0].Signals[1].IsUnread})
	assert.Equal(t, []ops.Action{ops.Dismiss}, story.Items[0].Actions)

	require.NoError(t, s.do(flows["completed"], ops.Decision{Action: ops.Dismiss}))
	story = show(t, s.db, flows["completed"])
	assert.Equal(t, "done", story.Verdict.State)
	assert.Equal(t, "ann", story.Flows[0].Signals[1].DismissedBy)
	assert.Contains(t, stages(story), "act dismiss")
	require.ErrorIs(t, s.do(s.start("waits"), ops.Decision{Action: ops.Dismiss}), countersign.ErrRefused)

	outcome, err := ops.DoAll(t.Context(), s.db, decide(ops.Dismiss), []ops.Item{s.item(flows["aborted"])}, nil)
	require.NoError(t, err)
	assert.Equal(t, 1, outcome.Done)
	assert.Equal(t, []countersign.Subject{flows["undone"]}, subjects(listAll(t, s.db, ops.Filter{State: "unread"})))

	s.Advance(48 * time.Hour)
	_, err = retention.PruneAll(t.Context(), s.db, retention.Policy{Jobs: time.Hour}, nil)
	require.NoError(t, err)
	assert.Empty(t, listAll(t, s.db, ops.Filter{}))
	assert.Zero(t, s.item(flows["undone"]).Unread)
}

func TestStoryTellsWhetherASignalIsClosed(t *testing.T) {
	s := newFlowShop(t, func(_ *flowShop, f *flow.Run, _ string) (string, error) {
		return settled.AwaitOnly(f, "settlement", time.Hour)
	})
	paid, late := s.start("paid"), s.start("late")
	detail := func(subject countersign.Subject) string { return show(t, s.db, subject).Flows[0].Steps[0].Detail }
	assert.Equal(t, "takes only one signal", detail(paid))
	require.NoError(t, settled.Send(t.Context(), s.db, checkoutFlow.Ref("paid"), "secret"))
	assert.Equal(t, "has closed its signal", detail(paid))
	s.Advance(time.Hour)
	assert.Equal(t, "has closed its signal", detail(late))
}
