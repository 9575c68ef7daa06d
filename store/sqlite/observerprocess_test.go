//go:build unix

package sqlite_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

var observed = eventlog.ObserverKey{Sequence: eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"}), Name: "reader"}

// observeSlowly runs in a child process. Its handler prints the event's number, and returns when it has
// read a line.
func observeSlowly(t *testing.T, path string) {
	s, err := sqlite.Open(t.Context(), path, &sqlite.Options{BusyTimeout: patience})
	require.NoError(t, err)
	input := bufio.NewScanner(os.Stdin)
	o, err := eventlog.NewObserver(s, func(_ context.Context, d eventlog.Delivery) error {
		fmt.Println(d.Number)
		input.Scan()
		return nil
	}, eventlog.ObserverOptions{Name: observed.Name, Sequence: observed.Sequence, Lease: time.Second, DeliveryTimeout: time.Hour, Concurrency: 1})
	require.NoError(t, err)
	_ = o.Run(t.Context())
}

// pause stops a process at an instant when it does not have the file's write lock.
func pause(t *testing.T, s *sqlite.Store, process *os.Process) {
	t.Helper()
	release := hold(t, s)
	defer release()
	require.NoError(t, process.Signal(syscall.SIGSTOP))
	var status syscall.WaitStatus
	_, err := syscall.Wait4(process.Pid, &status, syscall.WUNTRACED, nil)
	require.NoError(t, err)
}

// A process that is stopped for longer than its lease delivers no event after it goes on, until
// it has claimed the observer again. Meanwhile another process delivers the events.
func TestPausedProcessDeliversNoMore(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	if path := os.Getenv("COUNTERSIGN_CHILD_ARGS"); path != "" {
		observeSlowly(t, path)
		return
	}
	const batch = 20
	path := migratedFile(t)
	s, err := sqlite.Open(t.Context(), path, &sqlite.Options{BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	_, err = s.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "noted", Schema: []byte("true")}}})
	require.NoError(t, err)
	var delivered atomic.Int64
	successor, err := eventlog.NewObserver(s, func(context.Context, eventlog.Delivery) error {
		delivered.Add(1)
		return nil
	}, eventlog.ObserverOptions{Name: observed.Name, Sequence: observed.Sequence, Lease: eventlog.MaxLease})
	require.NoError(t, err)

	ctx, kill := context.WithTimeout(t.Context(), 5*patience)
	defer kill()
	cmd := child(ctx, t, "observe", path)
	cmd.Args[1] = "-test.run=^" + t.Name() + "$"
	input, err := cmd.StdinPipe()
	require.NoError(t, err)
	output, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	deliveries := bufio.NewScanner(output)
	appendBatch := func() {
		appended, err := s.AppendEvents(ctx, noted(observed.Sequence, make([]string, batch)...))
		require.NoError(t, err)
		require.True(t, deliveries.Scan(), "the child has ended")
		require.Equal(t, fmt.Sprint(appended.First), deliveries.Text(), "the child's next delivery")
	}

	appendBatch()
	for range 3 {
		pause(t, s, cmd.Process) // it has read the whole batch, and handles the first event
		backendtest.Await(t, "the end of the child's lease", func() bool {
			err = successor.CatchUp(ctx)
			return !errors.As(err, new(*eventlog.ObserverHeldError))
		})
		require.NoError(t, err)
		require.EqualValues(t, batch, delivered.Swap(0))
		_, err = fmt.Fprintln(input)
		require.NoError(t, err)
		require.NoError(t, cmd.Process.Signal(syscall.SIGCONT))
		appendBatch()
	}
}
