package eventlog_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// startWait begins a WaitCaughtUp of ten seconds, and returns the channel for its result.
func (w *world) startWait() <-chan error {
	result := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(w.Context(), 10*time.Second)
		defer cancel()
		result <- eventlog.WaitCaughtUp(ctx, w.store, w.key)
	}()
	synctest.Wait()
	return result
}

func (w *world) assertStillWaits(missing string) {
	w.Helper()
	err := <-w.startWait()
	assert.ErrorIs(w, err, context.DeadlineExceeded)
	assert.ErrorContains(w, err, missing)
}

func TestWaitCaughtUpCoversOnlyEarlierEvents(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		require.NoError(t, <-w.startWait(), "an empty log")
		w.append("a")
		w.assertStillWaits("no process has started it")
		result := w.startWait()
		w.fail["later"] = errors.New("a bug")
		w.append("later")
		w.catchUp("a@0")
		w.append("a")
		assert.NoError(t, <-result)
	})
}

func TestWaitCaughtUpWaitsForAReplay(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.append("a", "b")
		w.catchUp("a@0", "b@1")
		for source, missing := range map[string]string{"": "it is at event 0 of 2", "b": `partition "b" is at event 0`} {
			_, err := w.store.ReplayObserver(t.Context(), eventlog.ReplayObserver{Key: w.key, Source: source})
			require.NoError(t, err)
			w.assertStillWaits(missing)
			require.NoError(t, w.observer(w.handle).CatchUp(t.Context()))
			assert.NoError(t, <-w.startWait())
		}
	})
}

func TestWaitCaughtUpNamesAQuarantinedPartition(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.append("a", "b")
		w.fail["b"] = errors.New("a bug")
		w.catchUp("a@0")
		w.assertStillWaits(`partition "b" fails at event 1: a bug`)
		for range eventlog.MaxRetries {
			time.Sleep(time.Hour)
			w.catchUp()
		}
		w.append("a") // the error does not wait for the cursor
		assert.Equal(t, &eventlog.QuarantinedError{Observer: w.key.Named(), Source: "b", LastError: "a bug"}, <-w.startWait())

		clear(w.fail)
		_, err := w.store.RetryPartition(t.Context(), eventlog.RetryPartition{Key: w.key, Source: "b", Operator: "ann"})
		require.NoError(t, err)
		w.catchUp("b@1", "a@2")
		assert.NoError(t, <-w.startWait())
	})
}

func TestWaitCaughtUpEndsIfItCanNeverSucceed(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		assert.ErrorIs(t, eventlog.WaitCaughtUp(t.Context(), w.store, projection.Key("sales")), countersign.ErrMalformed)
		assert.ErrorIs(t, eventlog.WaitCaughtUp(t.Context(), w.store, eventlog.ObserverKey{Sequence: shop}), countersign.ErrMalformed)

		w.catchUp()
		w.append("a")
		result := w.startWait()
		require.NoError(t, w.store.DropObserver(t.Context(), eventlog.DropObserver{Key: w.key}))
		assert.ErrorAs(t, <-result, new(*eventlog.UnknownObserverError))

		result = w.startWait()
		_, err := w.store.DropNamespace(t.Context(), shop.Namespace)
		require.NoError(t, err)
		assert.ErrorAs(t, <-result, new(*eventlog.IncarnationError))
	})
}

// A busyLog fails the first read of events, and the first read of an observer.
type busyLog struct {
	eventlog.ObserverLog
	eventReads, observerReads int
}

func (l *busyLog) ReadEvents(ctx context.Context, req eventlog.ReadEvents) (eventlog.Page, error) {
	if l.eventReads++; l.eventReads == 1 {
		return eventlog.Page{}, &store.BusyError{}
	}
	return l.ObserverLog.ReadEvents(ctx, req)
}

func (l *busyLog) ReadObserver(ctx context.Context, key eventlog.ObserverKey) (eventlog.ObserverState, error) {
	if l.observerReads++; l.observerReads == 1 {
		return eventlog.ObserverState{}, &store.BusyError{}
	}
	return l.ObserverLog.ReadObserver(ctx, key)
}

func TestWaitCaughtUpOutlastsABusyDatabase(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.append("a")
		w.catchUp("a@0")
		busy := &busyLog{ObserverLog: w.store}
		assert.NoError(t, eventlog.WaitCaughtUp(t.Context(), busy, w.key))
		assert.Equal(t, 2, busy.observerReads)
	})
}

func TestWaitCaughtUpEndsOnAClosedStore(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.append("a")
		result := w.startWait()
		require.NoError(t, w.store.Close())
		assert.ErrorIs(t, <-result, countersign.ErrClosed)
	})
}
