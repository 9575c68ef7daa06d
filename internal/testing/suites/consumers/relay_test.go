package consumers_test

import (
	"context"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

// patience only ends a test that hangs.
const patience = 2 * time.Minute

func TestMain(m *testing.M) { os.Exit(reuse.Main(m)) }

// runInBackground calls run in a goroutine, and stops it when the test ends.
func runInBackground(t *testing.T, run func(ctx context.Context) error) {
	t.Helper()
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		if err := run(t.Context()); t.Context().Err() == nil {
			t.Errorf("ended before the test: %v", err)
		}
	})
}

// sendThrough puts messages into an outbox, and runs its relay until the test ends.
func sendThrough(t *testing.T, publisher relay.Publisher, messages ...relay.Message) {
	t.Helper()
	db := memory.New()
	require.NoError(t, relay.Send(t.Context(), db, messages...))
	runInBackground(t, relay.New(db, publisher, relay.Options{}).Run)
}

func receive[T any](t *testing.T, values <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-values:
	case <-time.After(patience):
		t.Fatal("nothing has arrived")
	}
	return value
}
