package pulltest

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/stretchr/testify/assert"
)

// CheckRoom checks a number in docs/reference/limits.md: a consumer holds so many failing messages, and receives no
// others. The source must have more messages than that, each with its own order key.
func CheckRoom(tb testing.TB, s ack.Source, o ack.Options, want int) {
	tb.Helper()
	var mu sync.Mutex
	attempts := map[string]int{}
	retried := 0
	c := Consume(tb, s, o, func(_ context.Context, m ack.Message) error {
		mu.Lock()
		defer mu.Unlock()
		attempts[m.Key]++
		if attempts[m.Key] == 2 {
			retried++
		}
		return errors.New("on purpose")
	})
	Await(tb, "a retry of each message", func() bool { // a further message has had the time of that delay to arrive
		mu.Lock()
		defer mu.Unlock()
		return retried >= want
	})
	mu.Lock()
	received := len(attempts)
	mu.Unlock()
	c.Stop()
	assert.Equal(tb, want, received)
}
