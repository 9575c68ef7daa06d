package client_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	tally       = flow.Define[int, int]("tally", flow.Options{})
	added       = flow.NewSignal[int]("added")
	sumSoFar    = flow.NewStatus[int]()
	errNegative = flow.NewError("negative")
)

// startTally starts a flow that adds one signal in each round, and returns the sum at a 0.
func (w *world) startTally() flow.Ref[int] {
	ref, err := tally.Start(w.t.Context(), w.client, 0, nil)
	require.NoError(w.t, err)
	return ref
}

func (w *world) runTallies() {
	worker := newWorker(w.db)
	tally.Handle(worker, func(f *flow.Run, sum int) (int, error) {
		sumSoFar.Set(f, sum)
		n, err := added.Await(f, "next", 0)
		switch {
		case err != nil || n == 0:
			return sum, err
		case n < 0:
			return 0, fmt.Errorf("%d is %w", n, errNegative)
		}
		return tally.Continue(f, sum+n)
	})
	w.run(worker.Run)
}

// waitFor calls Wait in the background, and returns its error.
func (w *world) waitFor(ctx context.Context, ref flow.Ref[int]) <-chan error {
	ended := make(chan error, 1)
	go func() {
		_, err := ref.Wait(ctx, w.client)
		ended <- err
	}()
	pass(time.Second)
	return ended
}

// loseAnswer lets the server carry out the next call of a kind, and answers as a failing proxy does.
func (w *world) loseAnswer(call string) {
	w.server.intercept(call, func(res http.ResponseWriter, r *http.Request, next http.Handler) {
		w.server.intercept(call, nil)
		next.ServeHTTP(httptest.NewRecorder(), r)
		res.WriteHeader(http.StatusBadGateway)
	})
}

func TestPackageFlowWorksWithTheClient(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		ctx := t.Context()
		db := struct{ *remote.Client }{w.client} // a user's wrapper
		ref := w.startTally()
		_, err := sumSoFar.Read(ctx, db, ref)
		assert.ErrorIs(t, err, flow.ErrNoStatus)

		w.runTallies()
		require.NoError(t, added.Send(ctx, db, ref, 40))
		require.NoError(t, added.Send(ctx, db, ref, 2))
		pass(5 * time.Second)
		sum, err := sumSoFar.Read(ctx, db, ref)
		require.NoError(t, err)
		assert.Equal(t, 42, sum)
		_, hasEnded, err := ref.Result(ctx, db)
		require.NoError(t, err)
		assert.False(t, hasEnded)

		time.AfterFunc(3*time.Minute, func() { assert.NoError(t, added.Send(ctx, w.db, ref, 0)) })
		sum, err = ref.Wait(ctx, db)
		require.NoError(t, err)
		assert.Equal(t, 42, sum)
		assert.Equal(t, 1+8, w.server.count("GetFlowResult"), "each poll lasts 25 seconds")
	})
}

func TestErrorsOfFlowsAreThoseOfABackend(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		ctx := t.Context()
		failed, cancelled, gone := w.startTally(), w.startTally(), w.startTally()
		w.runTallies()
		require.NoError(t, added.Send(ctx, w.client, failed, -1))
		require.NoError(t, cancelled.Cancel(ctx, w.client, "enough"))
		job := occurrence.ID(countersign.DefaultScope(), tally.Trigger(), gone.ID())
		_, err := w.db.CancelOccurrence(ctx, occurrence.CancelOccurrence{ID: job, Operator: "ann"})
		require.NoError(t, err)
		pass(5 * time.Second)

		errorsOf := func(db occurrence.Queue, ref flow.Ref[int]) []error {
			_, waitErr := ref.Wait(ctx, db)
			_, _, resultErr := ref.Result(ctx, db)
			_, statusErr := sumSoFar.Read(ctx, db, ref)
			return []error{waitErr, resultErr, statusErr, added.Send(ctx, db, ref, 1), ref.Cancel(ctx, db, "")}
		}
		for _, ref := range []flow.Ref[int]{failed, cancelled, gone, tally.Ref("unknown"), tally.Ref("")} {
			assert.Equal(t, errorsOf(w.db, ref), errorsOf(w.client, ref))
		}
		assert.ErrorIs(t, errorsOf(w.client, failed)[0], errNegative)
		assert.ErrorIs(t, errorsOf(w.client, cancelled)[0], flow.ErrCancelled)
		assert.ErrorAs(t, errorsOf(w.client, gone)[0], new(*flow.NoResultError))

		elsewhere := countersign.Scope{EventStore: "other", Namespace: "eu"}
		for _, err := range errorsOf(w.client, failed.In(elsewhere)) {
			assert.Equal(t, &remote.DeniedError{Caller: "billing", Scope: elsewhere}, err)
		}
	})
}

func TestSignalAndCancellationSurviveALostAnswer(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		ref := w.startTally()
		w.runTallies()
		w.loseAnswer("SignalFlow")
		require.NoError(t, added.Send(t.Context(), w.client, ref, 7))
		assert.Equal(t, 2, w.server.count("SignalFlow"))
		pass(5 * time.Second)
		sum, err := sumSoFar.Read(t.Context(), w.client, ref)
		require.NoError(t, err)
		assert.Equal(t, 7, sum)

		w.loseAnswer("CancelFlow")
		require.NoError(t, ref.Cancel(t.Context(), w.client, ""))
		assert.Equal(t, 2, w.server.count("CancelFlow"))
	})
}

func TestAnswerOfAProxySaysNothingAboutAFlow(t *testing.T) {
	empty := func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		w.Header().Set("Content-Type", r.Header.Get("Content-Type"))
	}
	for _, proxy := range []middleware{fail(http.StatusBadGateway), empty} {
		inWorld(t, func(t *testing.T, w *world) {
			ref := w.startTally()
			state, _, err := ref.Read(t.Context(), w.client)
			require.NoError(t, err)
			assert.EqualValues(t, "running", state)
			for _, call := range []string{"SignalFlow", "CancelFlow", "GetFlowStatus", "GetFlowState", "GetFlowResult"} {
				w.server.intercept(call, proxy)
			}
			assert.ErrorIs(t, added.Send(t.Context(), w.client, ref, 1), countersign.ErrUnknownOutcome)
			assert.ErrorIs(t, ref.Cancel(t.Context(), w.client, ""), countersign.ErrUnknownOutcome)
			_, err = sumSoFar.Read(t.Context(), w.client, ref)
			assert.ErrorIs(t, err, countersign.ErrRetryable)
			_, _, err = ref.Read(t.Context(), w.client)
			assert.ErrorIs(t, err, countersign.ErrRetryable)
			_, err = ref.Wait(t.Context(), w.client)
			assert.ErrorIs(t, err, countersign.ErrRetryable)
		})
	}
}

func TestWaitForAFlowEndsWithItsContextItsNetworkOrItsClient(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		ref := w.startTally()
		ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second)
		defer cancel()
		err := <-w.waitFor(ctx, ref)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorContains(t, err, "has not ended while Wait was waiting")

		ended := w.waitFor(t.Context(), ref)
		w.net.halfOpen()
		assert.ErrorIs(t, <-ended, countersign.ErrRetryable)

		w.net.reset()
		pass(time.Second)
		ended = w.waitFor(t.Context(), ref)
		require.NoError(t, w.client.Close())
		assert.ErrorIs(t, <-ended, countersign.ErrClosed)
	})
}
