package brokerrun

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"
)

func payloadOf(n int) []byte { return fmt.Appendf(nil, `{"order":%d,"item":"book"}`, n) }

// publishAll publishes numbered messages, several at a time.
func publishAll(ctx context.Context, publish func(ctx context.Context, key string, payload []byte) error, count int) error {
	failures := make([]error, 16)
	var publishing sync.WaitGroup
	for first := range failures {
		publishing.Go(func() {
			for n := first; n < count && failures[first] == nil; n += len(failures) {
				failures[first] = publish(ctx, fmt.Sprint("order-", n), payloadOf(n))
			}
		})
	}
	publishing.Wait()
	return errors.Join(failures...)
}

// awaitNothingLeft waits until left returns 0. It fails the test if that number stops changing.
func awaitNothingLeft(tb testing.TB, left func() (int, error)) {
	tb.Helper()
	var before int
	for changed := time.Now(); !tb.Failed(); time.Sleep(100 * time.Millisecond) {
		n, err := left()
		switch {
		case err == nil && n == 0:
			return
		case err == nil && n != before:
			before = n
			changed = time.Now()
		case time.Since(changed) > patience:
			tb.Errorf("no progress for %v, with %d left and the error %v", patience, n, err)
		}
	}
}
