package console_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type transfer struct {
	ID    string
	Cents int
}

// A desk has a store with its own clock, and a flow for each id that a test looks at. The id says what the flow does.
type desk struct {
	*countersigntest.Database[*memory.Store]
	t      *testing.T
	db     *memory.Store
	worker *occurrence.Worker
	ann    client
}

var (
	payout            = flow.Define[string, transfer]("payout", flow.Options{Attempts: 1})
	approval          = flow.NewSignal[int]("approval")
	errDeclinedPayout = flow.NewError("the payout is declined")
)

func newDesk(t *testing.T) *desk {
	d := &desk{Database: countersigntest.Memory(t), t: t}
	d.db = d.Open()
	d.ann = newClient(t, d.db, "ann")
	d.worker = occurrence.NewWorker(d.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	lose := func(context.Context, string) (transfer, error) { return transfer{}, errors.New("connection reset") }
	payout.Handle(d.worker, func(f *flow.Run, id string) (transfer, error) {
		switch id {
		case "in-doubt":
			return flow.Call(f, "transfer", lose, nil)
		case "look-up-fails":
			return flow.Call(f, "transfer", lose, func(context.Context, string) (transfer, bool, error) { return transfer{}, false, errors.New("down") })
		case "declined":
			return transfer{}, errDeclinedPayout
		case "waits", "waits-too":
			if _, err := approval.AwaitOnly(f, "approval", time.Hour); err != nil {
				return transfer{}, err
			}
			return payout.Continue(f, id)
		case "held":
			return flow.Step(f, "transfer", lose)
		}
		if err := flow.Sleep(f, "think", time.Second); err != nil {
			return transfer{}, err
		}
		return payout.Continue(f, id)
	})
	return d
}

// start starts a flow, and returns its page.
func (d *desk) start(id string) page {
	_, err := payout.Start(d.t.Context(), d.db, id, &occurrence.RecordOptions{ID: id})
	require.NoError(d.t, err)
	d.pass(0)
	return d.ann.get("?page=story&subject=job/" + occurrence.ID(countersign.DefaultScope(), payout.Trigger(), id))
}

func (d *desk) pass(length time.Duration) {
	d.Advance(length)
	_, err := d.worker.RunDue(d.t.Context())
	require.NoError(d.t, err)
}

func TestDoubleClickSaysThatItWasDone(t *testing.T) {
	const result, other = `{"ID": "tr_1", "Cents": 1900}`, `{"ID": "tr_1", "Cents": 190}`
	for _, c := range []struct {
		id, button, done string
		typed, corrected []string
	}{
		{"busy", "Cancel and undo", "Cancelled with undoing", nil, []string{"reason", "another"}},
		{"busy", "End without undoing", "Cancelled", []string{"without_undo", "yes"}, []string{"reason", "another"}},
		{"in-doubt", "It happened", "Resolved as happened", []string{"evidence", result}, []string{"evidence", other}},
		{"in-doubt", "It did not happen", "Resolved as not happened", nil, []string{"reason", "another"}},
		{"held", "Give outcome", "Outcome given", []string{"step", "transfer", "outcome", "result", "value", result}, []string{"value", other}},
	} {
		t.Run(c.button, func(t *testing.T) {
			d := newDesk(t)
			form := d.start(c.id).click(c.button)
			typed := append([]string{"reason", "asked"}, c.typed...)
			for range 2 {
				assert.Contains(t, form.submit(typed...).text(), c.done+" by ann: asked")
				d.pass(time.Second)
			}
			assert.Len(t, actsOf(t, d.db), 1)

			assert.Equal(t, http.StatusConflict, form.submit(append(typed, c.corrected...)...).status, "that is another decision")
			colleague := form
			colleague.client = form.as("blind")
			assert.Contains(t, colleague.submit(typed...).text(), "Somebody was first: ann")
			d.Advance(time.Minute)
			assert.Contains(t, form.submit(typed...).text(), "Nothing was done", "that is no double click")
		})
	}
}

func TestFormShowsWhichEvidenceAFlowNeeds(t *testing.T) {
	const hint = `The call's result as JSON, in the form {"ID":"","Cents":0}`
	d := newDesk(t)
	form := d.start("in-doubt").click("It happened")
	assert.Contains(t, form.text(), hint)
	assert.NotContains(t, form.text(), "The id under which")
	refused := form.submit("reason", "asked", "evidence", "tr_1")
	requireInOrder(t, refused.text(), "Nothing was done", "an id would leave its other fields zero", hint)

	form = d.start("look-up-fails").click("It happened")
	requireInOrder(t, form.text(), hint, "The id under which", "until its look-up finds the call")
	assert.Contains(t, form.submit("reason", "asked", "evidence", "tr_1").text(), "Resolved as happened")
}

func TestBusyFlowsAreUndoneInBulk(t *testing.T) {
	for name, choose := range map[string]func(d *desk) page{
		"all": func(d *desk) page {
			return d.ann.get("?page=list&kind=job&state=waiting&name=payout").click("Cancel and undo all")
		},
		"selected, and no longer in their list": func(d *desk) page {
			list := d.ann.get("?page=list&kind=job&state=sleeping&name=payout")
			d.pass(time.Second)
			d.Advance(time.Second) // they are due now
			return list.tick("undo", list.picks()...)
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDesk(t)
			d.start("one")
			d.start("two")
			preview := choose(d)
			d.pass(time.Second)
			d.Advance(time.Second)
			assert.Contains(t, preview.submit("reason", "too expensive").text(), "Cancelled with undoing 2")
		})
	}
}

// The flow "waits" gets its signal at some point after the operator has seen it waiting. If a worker then runs it, it
// waits for the next signal, and so looks just as before.
func TestFlowThatWasSeenWaitingIsNotUndoneAfterItsSignal(t *testing.T) {
	const list = "?page=list&kind=job&state=waiting&name=payout"
	for name, undo := range map[string]func(d *desk, story page, signal func()) page{
		"in its form": func(_ *desk, story page, signal func()) page {
			form := story.click("Cancel and undo")
			signal()
			return form.submit("reason", "unpaid")
		},
		"in a form that is corrected": func(_ *desk, story page, signal func()) page {
			form := story.click("Cancel and undo")
			signal()
			return form.submit("reason", "").submit("reason", "unpaid")
		},
		"in the preview of all": func(d *desk, _ page, signal func()) page {
			preview := d.ann.get(list).click("Cancel and undo all")
			signal()
			return preview.submit("reason", "unpaid")
		},
		"in the list": func(d *desk, _ page, signal func()) page {
			listed := d.ann.get(list)
			signal()
			return listed.tick("undo", listed.picks()...).submit("reason", "unpaid")
		},
		"in the preview of a selection": func(d *desk, _ page, signal func()) page {
			listed := d.ann.get(list)
			preview := listed.tick("undo", listed.picks()...)
			signal()
			return preview.submit("reason", "unpaid")
		},
	} {
		for _, hasRun := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, has run: %t", name, hasRun), func(t *testing.T) {
				d := newDesk(t)
				d.start("waits-too")
				answer := undo(d, d.start("waits"), func() {
					require.NoError(t, approval.Send(t.Context(), d.db, payout.Ref("waits"), 1900))
					if hasRun {
						d.pass(time.Second)
					}
				})
				isBulk := !strings.Contains(name, "form")
				if isBulk {
					assert.Contains(t, answer.text(), "Cancelled with undoing 1")
				} else {
					assert.Contains(t, answer.text(), "the record has changed")
				}
				d.pass(time.Second)
				_, hasEnded, err := payout.Ref("waits").Result(t.Context(), d.db)
				require.NoError(t, err)
				assert.False(t, hasEnded)

				if !isBulk {
					d.start("waits-too").click("Cancel and undo").submit("reason", "unpaid")
					d.pass(time.Second)
				}
				_, _, err = payout.Ref("waits-too").Result(t.Context(), d.db)
				assert.ErrorIs(t, err, flow.ErrCancelled, "this flow was still waiting")
			})
		}
	}
}

func TestUnreadSignalsOfFailedFlowsAreDismissedInBulk(t *testing.T) {
	d := newDesk(t)
	ref, err := payout.Start(t.Context(), d.db, "declined", nil)
	require.NoError(t, err)
	require.NoError(t, flow.NewSignal[int]("topped-up").Send(t.Context(), d.db, ref, 1))
	d.pass(0)

	preview := d.ann.get("?page=list&kind=job&state=failed").click("Dismiss all")
	assert.Contains(t, preview.submit("reason", "refunded").text(), "Dismissed 1")
}

func TestPageOfAParentRetriesItsHeldChildren(t *testing.T) {
	d := newDesk(t)
	batch := flow.Define[string, int]("batch", flow.Options{})
	worker := occurrence.NewWorker(d.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	batch.Handle(worker, func(f *flow.Run, _ string) (int, error) {
		transfers, err := flow.All(f, "payouts", payout, []int{1, 2}, func(int) string { return "held" })
		return len(transfers), err
	})
	ref, err := batch.Start(t.Context(), d.db, "", &occurrence.RecordOptions{ID: "march"})
	require.NoError(t, err)
	_, err = worker.RunDue(t.Context())
	require.NoError(t, err)
	d.pass(0)
	d.pass(25 * time.Hour)

	link := "?page=story&subject=job/" + occurrence.ID(countersign.DefaultScope(), batch.Trigger(), "march")
	form := d.ann.get(link).click("Retry")
	assert.Equal(t, form.url, d.ann.search("march").click("Retry all 2 held flows").url)
	assert.NotContains(t, d.ann.as("reader").search("march").text(), "Retry all")
	assert.Contains(t, form.text(), "This retries 2 held flows that it waits for")
	assert.Contains(t, form.text(), "2 flows with a step that was first sent more than 24 hours ago")
	done := form.submit("reason", "fixed")
	assert.Contains(t, done.text(), "fixed (2 held flows that it waits for)")
	state, _, err := ref.Read(t.Context(), d.db)
	require.NoError(t, err)
	assert.Equal(t, flow.Running, state)
}
