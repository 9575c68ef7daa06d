package backendtest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/require"
)

// hangGuard ends a wait for something that will not happen.
const hangGuard = 3 * time.Minute

// Await polls until isDone returns true. It is for states that nothing signals. Unlike
// [require.Eventually], it calls isDone in the test's goroutine.
func Await(t testing.TB, what string, isDone func() bool) {
	t.Helper()
	for started := time.Now(); !isDone(); time.Sleep(5 * time.Millisecond) {
		require.Less(t, time.Since(started), hangGuard, "waiting for %s", what)
	}
}

// WhileBusy repeats call while it returns a [*store.BusyError]. On a store with a short busy
// timeout, a pause of the machine can give that error to any call.
func WhileBusy(call func() error) error {
	started := time.Now()
	for {
		err := call()
		if !errors.As(err, new(*store.BusyError)) || time.Since(started) > hangGuard {
			return err
		}
	}
}

// A Reader waits for events, and tells the test when it has found none and begins to wait.
type Reader struct{ store engine.Store }

// NewReader replaces the engine of a backend that nobody has used yet.
func NewReader(s *engine.Store) Reader { return newReader(s, 0) }

// NewReaderWithoutPolling is like [NewReader], but only a notice ends the wait.
func NewReaderWithoutPolling(s *engine.Store) Reader { return newReader(s, 24*time.Hour) }

func newReader(s *engine.Store, shortestPause time.Duration) Reader {
	*s = engine.New(watchedDriver{engine.DriverOf(*s), shortestPause}, engine.Options{BusyTimeout: hangGuard, Remote: true})
	return Reader{*s}
}

// watchedDriver signals calls of Watch, which is the engine's last step before it waits.
type watchedDriver struct {
	driver.Driver
	shortestPause time.Duration // between two polls
}

// signalKey is the context key of the function that Watch calls.
type signalKey struct{}

func (d watchedDriver) Watch(ctx context.Context, heard func(string)) (time.Duration, error) {
	if signal, ok := ctx.Value(signalKey{}).(context.CancelFunc); ok {
		defer signal()
	}
	pause, err := d.Driver.Watch(ctx, heard)
	return max(pause, d.shortestPause), err
}

// Start returns when the reader waits for the event with a number. The channel gets its result.
func (r Reader) Start(t testing.TB, sequence eventlog.Sequence, number uint64) <-chan error {
	t.Helper()
	waits, signal := context.WithCancel(t.Context())
	defer signal()
	done := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.WithValue(t.Context(), signalKey{}, signal), hangGuard)
		defer cancel()
		done <- r.store.AwaitEvents(ctx, eventlog.AwaitEvents{Sequence: sequence, From: number})
	}()
	select {
	case <-waits.Done():
	case err := <-done:
		t.Fatalf("the reader did not wait: %v", err)
	}
	return done
}

// WriteUntilWoken calls write until the reader has its event. Once is enough unless the machine
// pauses: a store gives up a notice that takes more than a second to send.
func WriteUntilWoken(t testing.TB, done <-chan error, write func() error) {
	t.Helper()
	for {
		require.NoError(t, write())
		select {
		case err := <-done:
			require.NoError(t, err)
			return
		case <-time.After(time.Second):
		}
	}
}
