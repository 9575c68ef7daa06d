package flow_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

const day = 24 * time.Hour

var (
	checkout    = flow.Define[string, string]("checkout", flow.Options{})
	part        = flow.Define[string, string]("part", flow.Options{})
	settled     = flow.NewSignal[string]("settled")
	errDeclined = flow.NewError("declined")
)

type handler = func(f *flow.Run, input string) (string, error)

// A world has a store, a clock, and the books of the systems outside.
type world struct {
	*countersigntest.Database[*memory.Store]
	t  *testing.T
	db *memory.Store

	mu     sync.Mutex
	booked []string
	byKey  map[string]string
}

func newWorld(t *testing.T) *world {
	t.Helper()
	test := countersigntest.Memory(t)
	return &world{Database: test, t: t, db: test.Open(), byKey: map[string]string{}}
}

func (w *world) newWorker(middleware ...func(occurrence.Handler) occurrence.Handler) *occurrence.Worker {
	return occurrence.NewWorker(w.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler), Middleware: middleware})
}

// defineCheckout returns the kind of the world's flow, with another type of input.
func defineCheckout[In any](options flow.Options) *flow.Flow[In, string] {
	return flow.Define[In, string]("checkout", options)
}

func (w *world) newLoggingWorker() (*occurrence.Worker, *bytes.Buffer) {
	var log bytes.Buffer
	options := occurrence.WorkerOptions{Logger: slog.New(slog.NewTextHandler(&log, nil))}
	return occurrence.NewWorker(w.db, countersign.DefaultScope(), options), &log
}

func startWith[In any](w *world, kind *flow.Flow[In, string], input In) {
	w.t.Helper()
	_, err := kind.Start(w.t.Context(), w.db, input, &occurrence.RecordOptions{ID: "order"})
	require.NoError(w.t, err)
}

// deploy returns a worker with a handler for checkouts, and optionally one for parts.
func (w *world) deploy(h handler, forParts ...handler) *occurrence.Worker {
	worker := w.newWorker()
	checkout.Handle(worker, h)
	for _, h := range forParts {
		part.Handle(worker, h)
	}
	return worker
}

func (w *world) start() flow.Ref[string] {
	w.t.Helper()
	ref, err := checkout.Start(w.t.Context(), w.db, "input", &occurrence.RecordOptions{ID: "order"})
	require.NoError(w.t, err)
	return ref
}

// work runs what is due, and again after each of the pauses. It returns the number of runs.
func (w *world) work(worker *occurrence.Worker, pauses ...time.Duration) (runs int) {
	w.t.Helper()
	for _, pause := range append([]time.Duration{0}, pauses...) {
		w.Advance(pause)
		handled, err := worker.RunDue(w.t.Context())
		require.NoError(w.t, err)
		runs += len(handled.Done) + len(handled.Failed) + len(handled.Postponed)
	}
	return runs
}

func times(n int, pause time.Duration) []time.Duration {
	return slices.Repeat([]time.Duration{pause}, n)
}

func (w *world) job() occurrence.Occurrence { return w.jobOf(checkout.Trigger(), "order") }

func (w *world) jobOf(trigger, id string) occurrence.Occurrence {
	w.t.Helper()
	scope := countersign.DefaultScope()
	job, err := w.db.ReadOccurrence(w.t.Context(), occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, trigger, id)})
	require.NoError(w.t, err)
	return job
}

// result returns how the checkout has ended.
func (w *world) result() (string, error) {
	w.t.Helper()
	job := w.job()
	require.False(w.t, job.EndedAt.IsZero(), "the flow has not ended: it waits for %q, with the error %q", job.WaitsFor, job.LastError)
	return checkout.Ref("order").Wait(w.t.Context(), w.db)
}

func (w *world) requireResult(want string) {
	w.t.Helper()
	got, err := w.result()
	require.NoError(w.t, err)
	require.Equal(w.t, want, got)
}

func (w *world) requireFailure(want error) {
	w.t.Helper()
	_, err := w.result()
	require.ErrorIs(w.t, err, want)
	require.True(w.t, flow.IsFinal(err))
}

// requireHeld checks that the checkout is held, with these parts in its reason.
func (w *world) requireHeld(parts ...string) {
	w.t.Helper()
	job := w.job()
	require.False(w.t, job.HeldSince.IsZero(), "the flow is %s, waits for %q, and has the error %q", job.State, job.WaitsFor, job.LastError)
	for _, text := range parts {
		require.Contains(w.t, job.LastError, text)
	}
}

func (w *world) requireBooked(want ...string) {
	w.t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	require.Equal(w.t, fmt.Sprint(want), fmt.Sprint(w.booked))
}

func (w *world) retry() {
	w.t.Helper()
	_, err := w.db.RetryQuarantined(w.t.Context(), occurrence.RetryQuarantined{Scope: countersign.DefaultScope(), ID: w.job().ID, Operator: "operator"})
	require.NoError(w.t, err)
}

// book returns a function that has its effect each time that it is called.
func (w *world) book(what string) func(context.Context, string) (string, error) {
	return func(_ context.Context, key string) (string, error) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.booked = append(w.booked, what)
		w.byKey[key] = what
		return what, nil
	}
}

func (w *world) find(_ context.Context, key string) (string, bool, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	what, found := w.byKey[key]
	return what, found, nil
}

func (w *world) takeBack(ctx context.Context, key, what string) error {
	_, err := w.book("-"+what)(ctx, key)
	return err
}

func (w *world) refund() flow.CallOption[string] {
	return flow.Undo(w.takeBack, func(ctx context.Context, key string) (bool, error) {
		_, found, err := w.find(ctx, key)
		return found, err
	})
}

// charge is a call with an undo.
func (w *world) charge(f *flow.Run, name string) error {
	_, err := flow.Call(f, name, w.book(name), w.find, w.refund())
	return err
}

func failWith(err error) func(context.Context, string) (string, error) {
	return func(context.Context, string) (string, error) { return "", err }
}
