package client_test

import (
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/countersign/countersign/occurrence"
)

func TestServerWarnsAboutTheDefaultConcurrencyAndUnlimitedLiftsIt(t *testing.T) {
	for name, c := range map[string]struct{ concurrency, running, warnings int }{
		"default":   {running: 32, warnings: 1},
		"unlimited": {concurrency: occurrence.Unlimited, running: 64},
	} {
		t.Run(name, func(t *testing.T) {
			var log strings.Builder
			inWorld(t, func(t *testing.T, w *world) {
				w.net.target.Store(w.serveWithLog(w.db, slog.New(slog.NewTextHandler(&log, nil))).listener)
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
			assert.Equal(t, c.warnings, strings.Count(log.String(), "JobOptions.Concurrency"), log.String())
		})
	}
}
