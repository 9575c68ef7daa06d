package txn

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestChangeReturnsOnlyWhenNoCheckIsTrusted(t *testing.T) {
	const trustOfOlderProcesses = 50 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		waited := func(call func()) time.Duration {
			started := time.Now()
			call()
			return time.Since(started)
		}
		store := &Handle{Remote: true}
		assert.Equal(t, trustOfOlderProcesses, waited(store.Outdate))
		assert.Zero(t, waited(new(Handle).Outdate), "only processes on a server trust")

		joined := &Handle{Joined: true}
		commit := func() { joined.AwaitDistrust(store) }
		assert.Zero(t, waited(commit), "it has changed nothing")
		assert.Zero(t, waited(joined.Outdate), "nothing is committed yet")
		assert.Equal(t, trustOfOlderProcesses, waited(commit))
	})
}
