package command_test

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestResolveNeedsTheResultThatShowAsksFor(t *testing.T) {
	type transfer struct {
		ID    string
		Cents int
	}
	s, db := newServerAt(t, &stillClock{time.Now()})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	payout := flow.Define[int, transfer]("payout", flow.Options{})
	payout.Handle(worker, func(f *flow.Run, _ int) (transfer, error) {
		return flow.Call(f, "send", func(context.Context, string) (transfer, error) { return transfer{}, errors.New("reset") }, nil)
	})
	ref, err := payout.Start(t.Context(), db, 0, &occurrence.RecordOptions{ID: "payout-1"})
	require.NoError(t, err)
	countersigntest.Work(t, worker)

	out := s.run(0, "show payout-1")
	assert.Contains(t, out, `with its result in the form {"ID":"","Cents":0}`)
	found := regexp.MustCompile(`resolve -evidence JSON (-seen \w+) -reason WHY .*(delivery/\S+)`).FindStringSubmatch(out)
	require.NotNil(t, found, out)
	rest := " " + found[1] + " -reason asked " + found[2]
	assert.Contains(t, s.run(2, "resolve -evidence JSON"+rest), "-evidence must be the call's result")
	assert.Contains(t, s.run(2, "resolve -evidence tr_1"+rest), "an id would leave its other fields zero")
	s.run(0, `resolve -evidence {"ID":"tr_1","Cents":1900}`+rest)
	countersigntest.Work(t, worker)
	paid, err := ref.Wait(t.Context(), db)
	require.NoError(t, err)
	assert.Equal(t, transfer{"tr_1", 1900}, paid)
}

// The runbook starts failed flows anew with what these commands print.
func TestFailedFlowsAreFoundWithTheirLastInput(t *testing.T) {
	clock := &stillClock{time.Now()}
	s, db := newServerAt(t, clock)
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	checkout := flow.Define[string, string]("checkout", flow.Options{})
	errNoCredit := flow.NewError("no credit")
	checkout.Handle(worker, func(f *flow.Run, input string) (string, error) {
		if input == "first round" {
			return checkout.Continue(f, "last round")
		}
		return "", errNoCredit
	})
	for id, input := range map[string]string{"order-42": "first round", "order-43": "only round"} {
		_, err := checkout.Start(t.Context(), db, input, &occurrence.RecordOptions{ID: id})
		require.NoError(t, err)
	}
	countersigntest.Work(t, worker)
	clock.advance(time.Minute) // the next round is due
	countersigntest.Work(t, worker)
	assert.Regexp(t, `(?s)order-4[23].*order-4[23]`, s.run(0, "list -state failed -since 1h checkout"))
	assert.Contains(t, s.run(0, "show -payload order-42"), "last round")
	assert.Contains(t, s.run(0, "show -payload order-43"), "only round")
}
