package differential

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	orderFlow  = flow.Define[string, string]("order", flow.Options{})
	partFlow   = flow.Define[string, string]("part", flow.Options{})
	paidSignal = flow.NewSignal[string]("paid")

	orderStatus = flow.NewStatus[string]()
)

// anyTx is the transaction of an [anyDatabase].
type anyTx struct {
	store.Wrapper
	once.Tx
}

// anyDatabase is a [once.Database] on any backend, whose transactions have a wrapper.
type anyDatabase struct {
	db   store.Backend
	wrap func(store.Backend) store.Backend
}

func (d anyDatabase) InTx(ctx context.Context, body func(context.Context, anyTx) error) error {
	return store.Atomically(ctx, d.db, func(ctx context.Context, tx store.Backend) error {
		return body(ctx, anyTx{store.Wrap(d.wrap(tx)), tx.(once.Tx)})
	})
}

func unwrapped(db store.Backend) store.Backend { return db }

func newQuietWorker(db occurrence.Queue) *occurrence.Worker {
	return occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Lease: occurrence.MaxLease, Logger: slog.New(slog.DiscardHandler)})
}

// runDue returns the number of runs.
func runDue(t *testing.T, worker *occurrence.Worker) int {
	t.Helper()
	handled, err := worker.RunDue(t.Context())
	require.NoError(t, err)
	return len(handled.Done) + len(handled.Failed) + len(handled.Postponed)
}

func waitFor(t *testing.T, ref flow.Ref[string], db occurrence.Queue) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	return ref.Wait(ctx, db)
}

func TestFlowsRunBehindWrappers(t *testing.T) {
	t.Parallel()
	db := backendOf(t, openEmpty(t, "memory"))
	for name, wrap := range wholeWrappers {
		runFlowsBehind(t, name, wrap(db), anyDatabase{db, wrap})
	}
}

// runFlowsBehind completes one flow with each kind of step, and cancels another. Both make those steps in their third round.
func runFlowsBehind(t *testing.T, name string, db occurrence.Recorder, transactions anyDatabase) {
	var effects []string
	have := func(effect string) (string, error) {
		effects = append(effects, effect)
		return effect, nil
	}
	worker := newQuietWorker(db)
	orderFlow.Handle(worker, func(f *flow.Run, input string) (string, error) {
		orderStatus.Set(f, input)
		if input != "last" {
			next, _ := flow.NewSignal[string]("after "+input).AwaitOnly(f, "next", 0)
			return orderFlow.Continue(f, next)
		}
		_, _ = flow.Tx(f, transactions, "reserve", func(context.Context, anyTx) (string, error) { return have("stock") })
		refund := flow.Undo(func(context.Context, string, string) error { return errorOf(have("refund")) }, nil)
		_, _ = flow.Call(f, "card", func(context.Context, string) (string, error) { return have("charge") }, nil, refund)
		child, _ := partFlow.StartChild(f, "pack", "box")
		_, _ = child.Wait(f, "packed")
		_ = flow.SleepUntil(f, "opening", time.Unix(1, 0))
		var payment string
		_, err := flow.First(f, "payment", paidSignal.Into(&payment), flow.After(time.Hour))
		return payment, err
	})
	partFlow.Handle(worker, func(f *flow.Run, box string) (string, error) {
		return flow.Step(f, "fold", func(context.Context, string) (string, error) { return have(box) })
	})
	start := func() flow.Ref[string] {
		ref, err := orderFlow.Start(t.Context(), db, "lamp", nil)
		require.NoError(t, err, name)
		require.NoError(t, flow.NewSignal[string]("after lamp").Send(t.Context(), db, ref, "second"), name)
		require.NoError(t, flow.NewSignal[string]("after second").Send(t.Context(), db, ref, "last"), name)
		runDue(t, worker)
		status, err := orderStatus.Read(t.Context(), db, ref)
		require.NoError(t, err, name)
		assert.Equal(t, "last", status, name)
		return ref
	}
	paid := start()
	cancelled := start()
	held, err := flow.Check(t.Context(), worker)
	require.NoError(t, err, name)
	assert.Empty(t, held, name)

	require.NoError(t, paidSignal.Send(t.Context(), db, paid, "paid"), name)
	require.NoError(t, cancelled.Cancel(t.Context(), db, "no longer wanted"), name)
	runDue(t, worker)
	require.Equal(t, []string{"stock", "charge", "box", "stock", "charge", "box", "refund"}, effects, name)
	result, err := waitFor(t, paid, db)
	require.NoError(t, err, name)
	assert.Equal(t, "paid", result, name)
	require.ErrorIs(t, errorOf(waitFor(t, cancelled, db)), flow.ErrCancelled, name)
}

type transactionKey struct{}

// transactionOr returns the transaction of a context, or else db.
func transactionOr(ctx context.Context, db store.Backend) store.Backend {
	if tx, ok := ctx.Value(transactionKey{}).(store.Backend); ok {
		return tx
	}
	return db
}

// A joiningWrapper leads the writes about flows to the transaction of their context.
type joiningWrapper struct{ store.Wrapper }

func (w joiningWrapper) RecordOccurrences(ctx context.Context, req occurrence.RecordOccurrences) ([]occurrence.Recorded, error) {
	return transactionOr(ctx, w.Wrapper).RecordOccurrences(ctx, req)
}

func (w joiningWrapper) SignalFlow(ctx context.Context, req occurrence.SignalFlow) (bool, error) {
	return store.Wrap(transactionOr(ctx, w.Wrapper)).SignalFlow(ctx, req)
}

func (w joiningWrapper) CancelFlow(ctx context.Context, req occurrence.CancelFlow) error {
	return store.Wrap(transactionOr(ctx, w.Wrapper)).CancelFlow(ctx, req)
}

func TestRequestsToFlowsFollowAWrapperToItsTransaction(t *testing.T) {
	t.Parallel()
	opened := openEmpty(t, "memory")
	db := backendOf(t, opened)
	worker := newQuietWorker(db)
	orderFlow.Handle(worker, func(f *flow.Run, _ string) (string, error) {
		_, _ = paidSignal.Await(f, "first", 0)
		return paidSignal.Await(f, "second", 0)
	})
	require.NoError(t, errorOf(orderFlow.Start(t.Context(), db, "registers the trigger", nil)))
	runDue(t, worker)

	for name, wrapper := range map[string]occurrence.Recorder{
		"whole":   joiningWrapper{store.Wrap(db)},
		"stacked": store.Wrap(joiningWrapper{store.Wrap(db)}),
	} {
		ref := orderFlow.Ref(name)
		for i, request := range []func(ctx context.Context) error{
			func(ctx context.Context) error {
				return errorOf(orderFlow.Start(ctx, wrapper, "lamp", &occurrence.RecordOptions{ID: name}))
			},
			func(ctx context.Context) error { return paidSignal.Send(ctx, wrapper, ref, "paid") },
			func(ctx context.Context) error { return ref.Cancel(ctx, wrapper, "no longer wanted") },
		} {
			for wantRuns, end := range []error{assert.AnError, nil} {
				err := store.Atomically(t.Context(), db, func(ctx context.Context, tx store.Backend) error {
					require.NoError(t, request(context.WithValue(ctx, transactionKey{}, tx)), "%s, request %d", name, i)
					return end
				})
				require.ErrorIs(t, err, end, "%s, request %d", name, i)
				require.Equal(t, wantRuns, runDue(t, worker), "%s, request %d", name, i)
			}
		}
		require.ErrorIs(t, errorOf(waitFor(t, ref, wrapper)), flow.ErrCancelled, name)
	}
}

func TestWrapperThatHidesFlowsIsNamedWithTheRemedy(t *testing.T) {
	t.Parallel()
	opened := openEmpty(t, "memory")
	db := backendOf(t, opened)
	hiding := plainWrapper{db}
	ref, err := orderFlow.Start(t.Context(), db, "lamp", nil)
	require.NoError(t, err)
	before := exportOf(t, engineOf(opened))
	for _, err := range []error{
		paidSignal.Send(t.Context(), hiding, ref, "paid"),
		ref.Cancel(t.Context(), hiding, "no longer wanted"),
		errorOf(waitFor(t, ref, hiding)),
		errorOf(orderStatus.Read(t.Context(), hiding, ref)),
	} {
		require.ErrorIs(t, err, countersign.ErrRefused)
		assert.Regexp(t, `plainWrapper.*store\.Wrapper`, err.Error())
	}
	assert.Equal(t, before, exportOf(t, engineOf(opened)))
}

func TestWorkerThatCannotRunFlowsClaimsNone(t *testing.T) {
	t.Parallel()
	opened := openEmpty(t, "memory")
	db := backendOf(t, opened)
	_, err := orderFlow.Start(t.Context(), db, "lamp", nil)
	require.NoError(t, err)
	before := exportOf(t, engineOf(opened))

	worker := newQuietWorker(adapter.Of(db)) // as a wrapper with a named field
	orderFlow.Handle(worker, func(*flow.Run, string) (string, error) { return "", nil })
	_, err = worker.RunDue(t.Context())
	require.ErrorIs(t, err, errors.ErrUnsupported)
	assert.ErrorContains(t, err, "let it embed store.Wrapper")
	assert.Equal(t, before, exportOf(t, engineOf(opened)))
}
