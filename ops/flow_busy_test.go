package ops_test

import (
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var busyFlow = flow.Define[int, string]("busy", flow.Options{})

// A busyShop has one flow that begins a round each minute. Before the end of a round, the flow runs next.
type busyShop struct {
	*flowShop
	next func(f *flow.Run) error
}

func newBusyShop(t *testing.T) *busyShop {
	s := &busyShop{flowShop: newFlowShop(t, byInput), next: advances}
	busyFlow.Handle(s.worker, func(f *flow.Run, round int) (string, error) {
		if err := flow.Sleep(f, "think", time.Minute); err != nil {
			return "", err
		}
		if err := s.next(f); err != nil {
			return "", err
		}
		return busyFlow.Continue(f, round+1)
	})
	_, err := busyFlow.Start(t.Context(), s.db, 0, &occurrence.RecordOptions{ID: "agent"})
	require.NoError(t, err)
	s.work()
	return s
}

func advances(*flow.Run) error { return nil }

func failsWith(err error) func(*flow.Run) error {
	return func(f *flow.Run) error {
		_, err := flow.Step(f, "ask", fails(err))
		return err
	}
}

func (s *busyShop) run(next func(f *flow.Run) error) {
	s.next = next
	s.Advance(time.Hour)
	s.work()
}

func (s *busyShop) look() ops.Item {
	return s.item(listAll(s.t, s.db, ops.Filter{Kind: "job", State: "waiting", Name: "busy"})[0].Subject)
}

func TestUndoToleratesThatAFlowHasAdvancedOnlyOnRequest(t *testing.T) {
	then := func(next func(*flow.Run) error) func(*busyShop) { return func(s *busyShop) { s.run(next) } }
	claim := func(s *busyShop) {
		s.Advance(time.Hour)
		claimed, err := s.db.ClaimOccurrences(s.t.Context(), occurrence.ClaimOccurrences{Worker: "w", Triggers: []string{busyFlow.Trigger()}})
		require.NoError(s.t, err)
		require.Len(s.t, claimed, 1)
	}
	down := failsWith(errors.New("down"))
	for name, c := range map[string]struct {
		before    func(*flow.Run) error
		meanwhile func(*busyShop)
		undo      string
	}{
		"next round": {advances, then(advances), "done"},
		"running":    {advances, claim, "done"},
		"other wait": {advances, then(func(f *flow.Run) error { _, err := settled.Await(f, "approval", 0); return err }), "done"},
		"held":       {advances, then(func(*flow.Run) error { return errors.New("a bug") }), "changed"},
		"in doubt": {advances, then(func(f *flow.Run) error {
			_, err := flow.Call(f, "pay", fails(errors.New("timeout")), nil)
			return err
		}), "changed"},
		"failing":          {advances, then(down), "changed"},
		"in a new attempt": {down, claim, "done"},
		"other error":      {down, then(failsWith(errors.New("no credit"))), "changed"},
		"recovered":        {down, then(func(f *flow.Run) error { _, err := flow.Step(f, "ask", succeeds); return err }), "changed"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newBusyShop(t)
			s.run(c.before)
			seen := s.look()
			c.meanwhile(s)
			assert.Equal(t, c.undo == "changed", s.hasChanged(ops.Undo, seen, true))
			assert.True(t, s.hasChanged(ops.Undo, seen, false), "a sweeper of unpaid orders must spare one that was just paid")
			assert.True(t, s.hasChanged(ops.Abort, seen, true))
		})
	}
}

// hasChanged tries an action in bulk and as a single decision, which must agree.
func (s *busyShop) hasChanged(action ops.Action, seen ops.Item, mayHaveAdvanced bool) bool {
	s.t.Helper()
	d := decide(action)
	d.MayHaveAdvanced = mayHaveAdvanced
	d.DryRun = true
	outcome, err := ops.DoAll(s.t.Context(), s.db, d, []ops.Item{seen}, nil)
	require.NoError(s.t, err)
	require.Empty(s.t, outcome.Refused)

	d.Subject = seen.Subject
	d.Seen = seen.Seen
	_, err = ops.Do(s.t.Context(), s.db, d)
	if outcome.Done == 1 {
		require.NoError(s.t, err)
		return false
	}
	require.ErrorAs(s.t, err, new(*ops.ChangedError))
	return true
}
