package console_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestThrottledStepIsNotShownAsRunning(t *testing.T) {
	clock := countersigntest.Memory(t)
	db := clock.Open()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	provider := occurrence.NewLimit("provider", occurrence.LimitOptions{Concurrency: 1})
	agent := flow.Define[int, int]("agent", flow.Options{Limits: []*occurrence.Limit{provider}})
	agent.Handle(worker, func(f *flow.Run, _ int) (int, error) {
		return flow.Step(f, "ask", func(context.Context, string) (int, error) {
			return 0, provider.Throttled(time.Minute, errors.New("no credit"))
		})
	})
	_, err := agent.Start(t.Context(), db, 0, &occurrence.RecordOptions{ID: "run-1"})
	require.NoError(t, err)

	for _, badge := range []string{"Scheduled", "Retrying"} {
		countersigntest.Work(t, worker)
		text := newClient(t, db, "ann").search("run-1").text()
		requireInOrder(t, text, "Steps", "ask", badge, "Timeline")
		assert.NotContains(t, text, "Running")
		clock.Advance(10 * time.Minute)
	}
}
