package flow_test

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLongIntegersPassThroughAFlowUnrounded(t *testing.T) {
	const input, sent = json.Number("700000000000000100"), json.Number("-123456789012345678901234567890")
	ctx := t.Context()
	test := countersigntest.Memory(t)
	db := test.Open()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	amount := flow.NewSignal[any]("amount")
	parent := flow.Define[[]any, any]("parent", flow.Options{})
	echo := flow.Define[any, any]("echo", flow.Options{})
	echo.Handle(worker, func(f *flow.Run, value any) (any, error) {
		return flow.Step(f, "echo", func(context.Context, string) (any, error) { return value, nil })
	})
	parent.Handle(worker, func(f *flow.Run, amounts []any) (any, error) {
		if len(amounts) == 1 {
			next, err := amount.Await(f, "next", 0)
			if err != nil {
				return nil, err
			}
			return parent.Continue(f, append(amounts, next, 2))
		}
		child, err := echo.StartChild(f, "start", amounts)
		if err != nil {
			return nil, err
		}
		return child.Wait(f, "wait")
	})

	started, err := parent.Start(ctx, db, []any{input}, &occurrence.RecordOptions{UniqueKey: "key"})
	require.NoError(t, err)
	require.NoError(t, amount.Send(ctx, db, started, sent))
	test.FinishFlows(worker)
	found, err := parent.Find(ctx, db, "key", nil) // the key outlasts a round
	require.NoError(t, err)
	result, err := found.Wait(ctx, db)
	require.NoError(t, err)
	assert.Equal(t, []any{input, sent, 2.0}, result)
}
