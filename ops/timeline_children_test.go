package ops_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/digest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A familyPlan says what a generated flow and its children do.
type familyPlan struct {
	Children []familyPlan
	Pause    time.Duration // before each child, and in the undo
	End      string        // "completes", "fails" or "waits"
}

var familyFlow = flow.Define[familyPlan, string]("family", flow.Options{})

func randomFamily(random *rand.Rand, generations, maxPause int) familyPlan {
	p := familyPlan{
		Pause: time.Duration(random.IntN(maxPause+1)) * time.Millisecond,
		End:   []string{"completes", "fails", "waits"}[random.IntN(3)],
	}
	if generations > 1 {
		for range 1 + random.IntN(2) {
			p.Children = append(p.Children, randomFamily(random, generations-1-random.IntN(2), maxPause))
		}
	}
	return p
}

func (o *randomOrder) runFamily(f *flow.Run, p familyPlan) (string, error) {
	undo := flow.UndoStep(func(context.Context, string, string) error {
		o.Advance(p.Pause)
		return nil
	})
	if _, err := flow.Step(f, "prepare", succeeds, undo); err != nil {
		return "", err
	}
	for n, child := range p.Children {
		o.Advance(p.Pause)
		if _, err := familyFlow.StartChild(f, fmt.Sprint("child-", n), child); err != nil {
			return "", err
		}
	}
	switch p.End {
	case "fails":
		return "", errDeclined
	case "waits":
		return settled.Await(f, "settlement", 0)
	}
	return "result", nil
}

// cancelFamily runs a flow with children and grandchildren, until an operator or the application cancels it.
func (o *randomOrder) cancelFamily(t *testing.T) countersign.Subject {
	plan := randomFamily(o.random, 3, o.maxPause)
	plan.End = "waits"
	worker := occurrence.NewWorker(o.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	familyFlow.Handle(worker, o.runFamily)
	ref, err := familyFlow.Start(t.Context(), o.db, plan, &occurrence.RecordOptions{ID: "family"})
	require.NoError(t, err)
	countersigntest.Work(t, worker)
	o.pause()
	undo := decide(ops.Undo)
	undo.Subject = countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.DefaultScope(), familyFlow.Trigger(), "family"))
	if o.random.IntN(2) == 0 {
		_, err = ops.Do(t.Context(), o.db, undo)
	} else {
		err = ref.Cancel(t.Context(), o.db, "stop")
	}
	require.NoError(t, err)
	o.pause()
	countersigntest.Work(t, worker)
	require.Equal(t, "cancelled", show(t, o.db, undo.Subject).Items[0].State)
	return undo.Subject
}

// checkChildren checks the page of each descendant of a flow. That page also has the rows of the descendant's parent.
func (o *randomOrder) checkChildren(t *testing.T, parent countersign.Subject) {
	for _, progress := range show(t, o.db, parent).Flows {
		if progress.Subject != parent {
			continue
		}
		for n, child := range progress.Children {
			drawn, err := ops.Show(t.Context(), o.db, child.Link, digest.Options(ops.ShowOptions{Payloads: true}))
			require.NoError(t, err)
			plain := show(t, o.db, child.Link)
			assert.Equal(t, plain.Items, drawn.Items)
			assert.Equal(t, plain.Verdict, drawn.Verdict)

			page := digest.NewPage(drawn, 0)
			card := slices.IndexFunc(page.Flows, func(f digest.Flow) bool { return f.Subject == parent })
			checkChild(t, page.Rows, drawn.Items[0], page.Flows[card].Children[n])
			o.checkChildren(t, child.Link)
		}
	}
}

// checkChild checks the rows and the bar of one child that has ended, or that has outlived its parent.
func checkChild(t *testing.T, rows []digest.Row, child ops.Item, bar ops.FlowStep) {
	placeOf := func(s countersign.Subject, what string) int {
		at := slices.IndexFunc(rows, func(r digest.Row) bool {
			return r.Subject == s && r.What == what && (what != "child" || r.Link == child.Subject)
		})
		require.NotEqual(t, -1, at, "%s has no row %q", s, what)
		return at
	}
	start := placeOf(child.Cause, "child")
	recorded := placeOf(child.Subject, "recorded")
	assert.Less(t, start, recorded)
	assert.Equal(t, bar.Name+": started", rows[start].Detail)
	assert.False(t, rows[start].Failed || rows[start].Error != "" || rows[start].HasPayload, "the row has the outcome")
	assert.WithinDuration(t, rows[recorded].At, bar.From, 0)

	states := map[string]string{"completed": "done", "failed": "failed", "cancelled": "cancelled", "waiting": child.Wait}
	assert.Equal(t, states[child.State], bar.State)
	if child.State == "cancelled" {
		assert.IsIncreasing(t, []int{
			start, placeOf(child.Cause, "undoing"), placeOf(child.Subject, "undoing"), placeOf(child.Subject, "cancelled"),
		})
	}
}

func TestLateChildAndTheWaitForItBeginAtItsStart(t *testing.T) {
	s := newFlowShop(t, func(s *flowShop, f *flow.Run, _ string) (string, error) {
		s.Advance(time.Second)
		child, _ := partFlow.StartChild(f, "photo", "broken")
		return child.Wait(f, "photos")
	})
	began := s.Now()
	progress := show(t, s.db, s.start("42")).Flows[0]
	assert.Equal(t, time.Second, progress.Children[0].From.Sub(began))
	assert.Equal(t, time.Second, progress.Steps[0].From.Sub(began))
}
