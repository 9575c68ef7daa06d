package command_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func flowSubject(name, id string) string {
	return "job/" + occurrence.ID(countersign.DefaultScope(), jobstep.FlowTrigger(name), id)
}

func TestStatusNamesDeadlockedFlows(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	flows := incident.NewFlowTrouble(db)
	flows.Deadlock(t)
	out := s.run(1, "status")
	for _, want := range []string{"4 flows are deadlocked", "flow:transfer from-ann", "flow:transfer from-bob", " undo -reason WHY ", "4 need attention"} {
		assert.Contains(t, out, want)
	}
	assert.NotContains(t, out, "retry")
	assert.Equal(t, 4, strings.Count(s.run(0, "list"), "deadlocked in a cycle"))
	assert.Contains(t, s.run(0, "undo -all -reason held-ones"), "0 records")

	s.run(0, "undo -reason crossed "+flowSubject("transfer", "from-ann"))
	flows.Work(t)
	assert.Regexp(t, `^nothing waits\n\nSTORAGE `, s.run(0, "status"))
}

func TestUnreadSignalsAreDismissed(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	incident.NewFlowTrouble(db).LeaveUnread(t, "bill-1", "bill-2", "bill-3")
	out := s.run(0, "status")
	for _, want := range []string{"3 flows have ended with unread signals", "flow:bill bill-3", " dismiss -reason WHY ", "3 need attention"} {
		assert.Contains(t, out, want)
	}
	assert.Contains(t, s.run(0, "list"), "2 unread signals")
	assert.Contains(t, s.run(0, "retry -all -reason the-others"), "0 records")

	assert.Contains(t, s.run(0, "dismiss -dry-run -reason billed "+flowSubject("bill", "bill-1")), "would be dismissed")
	assert.Regexp(t, `signal +item +- +unread +-`, s.run(0, "show bill-1"))
	assert.Contains(t, s.run(0, "dismiss -operator ann -reason billed "+flowSubject("bill", "bill-1")), "is now dismissed")
	assert.Regexp(t, `signal +item +- +unread +dismissed by ann`, s.run(0, "show bill-1"))
	assert.Regexp(t, `ann +dismiss .* billed +flow:bill bill-1`, s.run(0, "acts"))
	assert.Contains(t, s.run(0, "dismiss -all -reason tests"), "2 done")
	assert.Regexp(t, `^nothing waits\n\nSTORAGE `, s.run(0, "status"))
}

func TestStatusNamesFlowsWithAWarning(t *testing.T) {
	clock := &stillClock{time.Now()}
	s, db := newServerAt(t, clock)
	incident.NewFlowTrouble(db).Spin(t, "ann", 0, clock.advance)
	out := s.run(1, "status")
	for _, want := range []string{"1 flow has called Continue at least 20 times in a row", "flow:renewal ann", "1 needs attention"} {
		assert.Contains(t, out, want)
	}
	assert.Contains(t, s.run(0, "list -state warned"), "it continues again and again without waiting")
	assert.Contains(t, s.run(0, "undo -all -reason held-ones"), "0 records")
	assert.Contains(t, s.run(0, "undo -all -state warned -reason loops"), "1 done")
}

func TestEachRetryCommandWarnsOfAnOldStep(t *testing.T) {
	clock := &stillClock{time.Now()}
	s, db := newServerAt(t, clock)
	incident.NewFlowTrouble(db).HoldInvoices(t, clock.advance)
	const warning = "may have forgotten its key"
	for _, out := range []string{
		s.run(1, "status"),
		s.run(0, "show may"),
		s.run(0, "retry -dry-run -reason back "+flowSubject("invoice", "may")),
		s.run(0, "retry -dry-run -reason back flow:invoice"),
	} {
		assert.Contains(t, out, warning)
		assert.Contains(t, out, " outcome -step charge -result JSON ")
	}
	assert.Contains(t, s.run(0, "errors"), warning)
	assert.Contains(t, s.run(0, "list"), "a key is older than 24 hours")
	assert.NotContains(t, s.run(0, "show june"), warning)
	assert.Equal(t, 1, strings.Count(s.run(0, "retry -reason back flow:invoice"), warning))
}

func TestStatusAndListHaveTheFunctionOfAPanicInPlaceOfItsStack(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	renew := flow.Define[string, string]("renew", flow.Options{})
	renew.Handle(worker, renewWithoutPrice)
	_, err := renew.Start(t.Context(), db, "", nil)
	require.NoError(t, err)
	_, err = worker.RunDue(t.Context())
	require.NoError(t, err)
	for _, out := range []string{s.run(1, "status"), s.run(0, "list")} {
		assert.Contains(t, out, "no price (in command_test.renewWithoutPrice)")
		assert.NotContains(t, out, "goroutine")
	}
}

func renewWithoutPrice(*flow.Run, string) (string, error) { panic("no price") }

func TestListOfFlowsHasThoseThatWaitForADecision(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	checkout := flow.Define[string, string]("checkout", flow.Options{})
	checkout.Handle(worker, func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "charge", func(context.Context, string) (string, error) { return "", errors.New("no answer") }, nil)
	})
	_, err := checkout.Start(t.Context(), db, "", &occurrence.RecordOptions{ID: "order-42"})
	require.NoError(t, err)
	assert.Contains(t, s.run(0, "list flows"), "nothing needs attention")
	_, err = worker.RunDue(t.Context())
	require.NoError(t, err)

	assert.Regexp(t, `flow:checkout order-42 +in_doubt`, s.run(0, "list flows"))
	assert.Equal(t, 1, strings.Count(s.run(0, "list"), "order-42"), "only its call")
	assert.Contains(t, s.run(0, "undo -all -reason held-ones"), "0 records")
}
