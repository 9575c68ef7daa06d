package remote

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Clock
		_, known := c.Now()
		assert.False(t, known)
		server := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
		assert.Equal(t, server, c.Learn(server, time.Now()))
		time.Sleep(time.Minute)
		now, known := c.Now()
		assert.True(t, known)
		assert.Equal(t, server.Add(time.Minute), now)
		time.Sleep(time.Millisecond)
		_, known = c.Now()
		assert.False(t, known, "an old answer")
		assert.Equal(t, server, c.Learn(server, time.Now().Add(-time.Second)))
		_, known = c.Now()
		assert.False(t, known, "a slow answer")
	})
}
