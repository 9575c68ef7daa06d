package client_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

func TestKindThatHangsLeavesRoomInARemoteWorker(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		hook := occurrence.Define[int]("hook", occurrence.JobOptions{Concurrency: 100})
		for n := range 40 {
			w.record(hook, string(rune('A'+n)))
		}
		var hooks, invoices atomic.Int64
		worker := occurrence.NewWorker(w.client, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: quiet})
		hook.Handle(worker, func(ctx context.Context, _ int, _ occurrence.Claimed) error {
			hooks.Add(1)
			<-ctx.Done()
			return ctx.Err()
		})
		invoice.Handle(worker, func(context.Context, int, occurrence.Claimed) error {
			invoices.Add(1)
			return nil
		})
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { assert.ErrorIs(t, worker.Run(ctx), context.Canceled) })
		defer running.Wait()
		defer stop()

		time.Sleep(5 * time.Second)
		w.record(invoice, "a")
		w.record(invoice, "b")
		time.Sleep(2 * time.Second)
		assert.EqualValues(t, 2, invoices.Load())
		assert.EqualValues(t, occurrence.DefaultConcurrency, hooks.Load())
	})
}
