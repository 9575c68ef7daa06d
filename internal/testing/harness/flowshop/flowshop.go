// Package flowshop leaves flows at each point where they can rest, and later checks that they go on from there. It is for tests of
// what happens to a store in between: an export, retention, an erasure, or a process of another release.
//
// The stores of releases have these flows, so their names, steps and results must stay.
package flowshop

import (
	"cmp"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Private is in each input, result, signal, error and reason, and in no name.
const Private = "private"

// Each order has the id of the point where [Shop.Begin] leaves it. All but the last two have been charged.
const (
	Awaiting   = "awaiting"    // has taken one signal, keeps one of another name, and waits for the next
	Asleep     = "asleep"      // for [Pause]
	Parent     = "parent"      // waits for its children "quick", which has completed, and "slow". Each has a child "label" that waits
	Undoing    = "undoing"     // has failed. The child that undoes "quick" has completed, and the refund has had no effect yet
	NotShipped = "not-shipped" // its last step has begun, and failed
	Held       = "held"        // its handler has panicked
	Completed  = "completed"
	Cancelled  = "cancelled" // and refunded
	InDoubt    = "in-doubt"  // the answer to its charge is lost, and the look-up fails
	NotRun     = "not-run"   // has got its signals before its first run
)

// Orders are the ids of all orders.
var Orders = []string{Awaiting, Asleep, Parent, Undoing, NotShipped, Held, Completed, Cancelled, InDoubt, NotRun}

// Pause is longer than any of the flows waits for its time.
const Pause = 2 * time.Hour

// The kinds of flows.
var (
	Order  = flow.Define[string, string]("order", flow.Options{})
	Part   = flow.Define[string, string]("part", flow.Options{})
	Label  = flow.Define[string, string]("label", flow.Options{})
	Return = flow.Define[string, string]("return", flow.Options{})
)

var (
	paid        = flow.NewSignal[string]("paid")
	noted       = flow.NewSignal[string]("noted")
	errDeclined = flow.NewError("declined")
	errBroken   = errors.New("no answer about " + Private)
)

// A Shop runs the flows of one queue, and keeps the books of the systems that they call.
type Shop struct {
	T     testing.TB
	DB    store.Backend // can be replaced by one with the same records
	Scope countersign.Scope

	mu       sync.Mutex
	isBroken bool              // each order stops where its id says
	effects  []string          // since Begin has returned
	keys     map[string]string // by effect
}

// Ref returns an order.
func (s *Shop) Ref(order string) flow.Ref[string] { return Order.Ref(order).In(s.Scope) }

// Job returns the id of an order's job, or with steps that of its descendant.
func (s *Shop) Job(order string, steps ...string) string {
	kinds := []*flow.Flow[string, string]{Part, Label}
	id := occurrence.ID(s.Scope, Order.Trigger(), order)
	for i, step := range steps {
		id = occurrence.ID(s.Scope, kinds[i].Trigger(), jobstep.ChildID(id, step))
	}
	return id
}

// Read returns a job.
func (s *Shop) Read(id string) occurrence.Occurrence {
	s.T.Helper()
	job, err := s.DB.ReadOccurrence(s.T.Context(), occurrence.ReadOccurrence{Scope: s.Scope, ID: id})
	require.NoError(s.T, err)
	return job
}

// Begin starts the orders, and runs them as far as their ids say.
func (s *Shop) Begin() {
	s.T.Helper()
	ctx := s.T.Context()
	s.isBroken = true
	for _, order := range Orders {
		o := &occurrence.RecordOptions{Scope: s.Scope, ID: order, OrderKey: Private + " " + order}
		if order == NotRun {
			o.Delay = time.Hour
		}
		_, err := Order.Start(ctx, s.DB, Private+" "+order, o)
		require.NoError(s.T, err)
	}
	for _, order := range []string{Awaiting, NotRun} {
		require.NoError(s.T, paid.Send(ctx, s.DB, s.Ref(order), Private+" deposit"))
		require.NoError(s.T, noted.Send(ctx, s.DB, s.Ref(order), Private+" note"))
	}
	s.Run()
	require.NoError(s.T, s.Ref(Cancelled).Cancel(ctx, s.DB, "a "+Private+" reason"))
	s.Run()
	s.isBroken = false
	s.effects = nil
}

// Run runs the flows that are due, and returns what other systems have done since [Shop.Begin].
func (s *Shop) Run() []string {
	s.T.Helper()
	w := occurrence.NewWorker(s.DB, s.Scope, occurrence.WorkerOptions{Lease: occurrence.MaxLease, Logger: slog.New(slog.DiscardHandler)})
	Order.Handle(w, s.order)
	Part.Handle(w, part)
	Label.Handle(w, func(f *flow.Run, _ string) (string, error) { return paid.Await(f, "payment", 0) })
	Return.Handle(w, func(_ *flow.Run, input string) (string, error) { return input, nil })
	_, err := w.RunDue(s.T.Context())
	require.NoError(s.T, err)
	return s.effects
}

// Pay sends the signal that a job waits for.
func (s *Shop) Pay(id string) {
	s.T.Helper()
	job := s.Read(id)
	name, _ := jobstep.FlowName(job.Trigger)
	to := flow.Define[string, string](name, flow.Options{}).Ref(job.IdempotencyID).In(s.Scope)
	require.NoError(s.T, paid.Send(s.T.Context(), s.DB, to, Private+" rest"))
}

// Finish checks that each order ends as it should, and that no effect is repeated or gets another key. At least [Pause] must have
// passed since Begin.
func (s *Shop) Finish() {
	s.T.Helper()
	for _, id := range []string{s.Job(Awaiting), s.Job(NotRun), s.Job(Parent, "slow"), s.Job(Parent, "quick", "label"), s.Job(Parent, "slow", "label"), s.Job(Undoing, "quick", "label")} {
		s.Pay(id)
	}
	assert.ElementsMatch(s.T, []string{
		"ship awaiting", "ship asleep", "ship parent", "refund undoing", "ship not-shipped", "ship held", "ship in-doubt", "charge not-run", "ship not-run",
	}, s.Run())
	const ofSignals = "private charge, private deposit, private rest, private note"
	results := map[string]string{Awaiting: ofSignals, NotRun: ofSignals, Parent: "private charge, private quick, private rest"}
	failures := map[string]error{Undoing: errDeclined, Cancelled: flow.ErrCancelled}
	for _, order := range Orders {
		job := s.Read(s.Job(order))
		require.False(s.T, job.EndedAt.IsZero(), "%s waits for %q: %s", order, job.WaitsFor, job.LastError)
		if len(job.Payload) == 0 { // it had ended, and was pruned
			continue
		}
		result, err := s.Ref(order).Wait(s.T.Context(), s.DB)
		require.ErrorIs(s.T, err, failures[order], order)
		if err == nil {
			assert.Equal(s.T, cmp.Or(results[order], "private charge"), result, order)
		}
	}
}
