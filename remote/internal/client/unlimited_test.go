package client_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/countersign/countersign/occurrence"
)

func TestKindHasNoLimitUnlessItsCodeHasOne(t *testing.T) {
	for name, c := range map[string]struct{ concurrency, running int }{
		"default": {running: 64},
		"chosen":  {concurrency: 32, running: 32},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				resize := occurrence.Define[int]("resize", occurrence.JobOptions{Concurrency: c.concurrency})
				for i := range 70 {
					w.record(resize, strconv.Itoa(i))
				}
				var handlers watch
				w.work(w.client, resize, handlers.handle)
				w.work(w.client, resize, handlers.handle)
				pass(time.Second)
				running, _, _ := handlers.state()
				assert.Equal(t, c.running, running)
			})
		})
	}
}
