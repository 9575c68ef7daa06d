package ops_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A treeShop has a checkout with two children, each of which has two leaves. A leaf is held until isFixed is set.
type treeShop struct {
	*flowShop
	root    countersign.Subject
	isFixed bool
	onLeaf  func()
}

func newTreeShop(t *testing.T) *treeShop {
	tree := &treeShop{onLeaf: func() {}}
	tree.flowShop = newFlowShop(t, func(_ *flowShop, f *flow.Run, path string) (string, error) {
		if len(path) < len("root..") {
			_, err := flow.All(f, "parts", checkoutFlow, []string{"a", "b"}, func(key string) string { return path + key })
			return "", err
		}
		if path == "rootaa" {
			tree.onLeaf()
		}
		return flow.Step(f, "encode", func(context.Context, string) (string, error) {
			if !tree.isFixed {
				return "", flow.Hold(errors.New("bad codec"))
			}
			return "", nil
		})
	})
	tree.root = tree.start("root")
	return tree
}

func (s *treeShop) retry(isDryRun bool) (ops.Item, error) {
	return ops.Do(s.t.Context(), s.db, ops.Decision{Action: ops.Retry, Subject: s.root, Operator: "ann", Reason: "fixed", DryRun: isDryRun})
}

func TestRetryReachesEachHeldDescendant(t *testing.T) {
	s := newTreeShop(t)
	root := s.item(s.root)
	assert.Equal(t, 4, root.HeldDescendants)
	assert.Contains(t, root.Actions, ops.Retry)
	assert.Empty(t, root.OldDescendants)

	s.Advance(25 * time.Hour)
	s.isFixed = true
	rehearsed, err := s.retry(true)
	require.NoError(t, err)
	assert.Equal(t, 4, rehearsed.Retried)
	assert.Len(t, rehearsed.OldDescendants, 4)
	s.work()
	assert.Equal(t, 4, s.item(s.root).HeldDescendants, "after a dry run")

	retried, err := s.retry(false)
	require.NoError(t, err)
	assert.Equal(t, 4, retried.Retried)
	_, err = s.retry(false)
	require.ErrorAs(t, err, new(*occurrence.NotQuarantinedError))
	require.ErrorContains(t, err, "nothing to retry")
	s.work()
	assert.Equal(t, "completed", s.item(s.root).State)
}

func TestRetryReachesADescendantThatIsBeingReplayed(t *testing.T) {
	s := newTreeShop(t)
	s.isFixed = true
	s.onLeaf = func() {
		s.onLeaf = func() {}
		retried, err := s.retry(false)
		assert.NoError(t, err)
		assert.Equal(t, 4, retried.Retried)
	}
	s.Advance(time.Minute)
	s.work()
	assert.Equal(t, "completed", s.item(s.root).State)
}

func TestRetryOfAllCountsADescendantOnceItsAncestorHasRetriedIt(t *testing.T) {
	s := newTreeShop(t)
	held, err := ops.List(t.Context(), s.db, ops.Filter{Kind: countersign.JobSubject, State: "held"})
	require.NoError(t, err)
	items := append([]ops.Item{s.item(s.root)}, held.Items...)
	outcome, err := ops.DoAll(t.Context(), s.db, ops.Decision{Action: ops.Retry, Operator: "ann", Reason: "fixed"}, items, nil)
	require.NoError(t, err)
	assert.Equal(t, ops.Outcome{Total: 5, Done: 5}, outcome)
}

func TestRefusalsDoNotCallAFailedFlowCompleted(t *testing.T) {
	s := newFlowShop(t, byInput)
	failed := s.start("fails")
	for _, action := range []ops.Action{ops.Retry, ops.Run, ops.Cancel, ops.Abort, ops.Undo} {
		err := s.do(failed, ops.Decision{Action: action})
		require.ErrorIs(t, err, countersign.ErrRefused, action)
		assert.Contains(t, err.Error(), "has failed", action)
		assert.NotContains(t, err.Error(), "completed", action)
	}
}
