package eventlog_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStandbyDoesNotCreateADroppedObserver(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		drop := eventlog.DropObserver{Key: w.key}
		w.append("a")
		stopHolder := w.run(w.observer(w.handle))
		time.Sleep(time.Second)
		stopStandby := w.run(w.observer(w.handle))
		time.Sleep(time.Second)
		assert.ErrorAs(t, w.store.DropObserver(t.Context(), drop), new(*eventlog.ObserverHeldError))

		require.ErrorIs(t, stopHolder(), context.Canceled)
		require.NoError(t, w.store.DropObserver(t.Context(), drop))
		time.Sleep(time.Minute)
		assert.ErrorAs(t, stopStandby(), new(*eventlog.UnknownObserverError))
		assert.Equal(t, []string{"a@0"}, w.seen)
		assert.ErrorAs(t, w.store.DropObserver(t.Context(), drop), new(*eventlog.UnknownObserverError))
	})
}

func TestDroppedObserverLeavesNoPartition(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.append("a", "b")
		w.fail["a"] = errors.New("a bug")
		w.catchUp("b@1")
		require.NoError(t, w.store.DropObserver(t.Context(), eventlog.DropObserver{Key: w.key}))
		observers, err := w.store.ListObservers(t.Context())
		require.NoError(t, err)
		assert.Empty(t, observers)

		delete(w.fail, "a")
		w.catchUp("a@0", "b@1")

		err = w.store.DropObserver(t.Context(), eventlog.DropObserver{Key: projection.Key("sales")})
		assert.ErrorIs(t, err, countersign.ErrMalformed)
		assert.ErrorContains(t, err, "DropProjection")
	})
}
