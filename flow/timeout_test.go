package flow_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

func TestOnlyAStepWithoutATimeoutTakesTheLongerOneOfItsWorker(t *testing.T) {
	const usual, long, own = 5 * time.Minute, 2 * time.Hour, 20 * time.Minute
	for name, c := range map[string]struct{ ofWorker, ofFlow, wantOfStep, wantOfOthers time.Duration }{
		"no timeouts":         {0, 0, usual, usual},
		"short worker":        {time.Minute, 0, usual, usual},
		"long worker":         {long, 0, long, usual},
		"flow with a timeout": {long, usual, usual, usual},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			got := map[string]time.Duration{}
			measure := func(name string) func(context.Context, string) (string, error) {
				return func(ctx context.Context, _ string) (string, error) {
					deadline, _ := ctx.Deadline()
					got[name] = time.Until(deadline).Round(time.Minute)
					return name, nil
				}
			}
			options := occurrence.WorkerOptions{Timeout: c.ofWorker, Logger: slog.New(slog.DiscardHandler)}
			worker := occurrence.NewWorker(w.db, countersign.DefaultScope(), options)
			defineCheckout[string](flow.Options{Timeout: c.ofFlow}).Handle(worker, func(f *flow.Run, _ string) (string, error) {
				undo := flow.UndoStep(func(ctx context.Context, key, _ string) error {
					_, err := measure("undo")(ctx, key)
					return err
				})
				_, ofStep := flow.Step(f, "step", measure("step"), undo)
				_, ofOwn := flow.Step(f, "own", measure("own"), flow.Timeout(own))
				_, ofCall := flow.Call(f, "call", measure("call"), nil)
				_, ofTx := flow.Tx(f, w.db, "tx", func(ctx context.Context, _ *memory.Tx) (string, error) { return measure("tx")(ctx, "") })
				return "", errors.Join(ofStep, ofOwn, ofCall, ofTx, errDeclined)
			})
			w.start()
			w.work(worker)

			want := map[string]time.Duration{"step": c.wantOfStep, "undo": c.wantOfStep, "own": own, "call": c.wantOfOthers, "tx": c.wantOfOthers}
			assert.Equal(t, want, got)
		})
	}
}
