package ops_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/viewer"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
)

// consoleOf returns a store as the console of one tenant passes it.
func consoleOf(db store.Backend, tenant string) store.Backend {
	return &viewer.Console{Backend: db, Carrier: port.Pass(db), Tenant: tenant}
}

// A withoutQueues store hides all queues.
type withoutQueues struct{ store.Wrapper }

func (withoutQueues) ListQueues(context.Context) ([]countersign.Scope, error) { return nil, nil }

func TestWrapperThatHidesQueuesReachesNoRecordWithoutOne(t *testing.T) {
	whole, _, _ := twoOrders(t)
	ctx, db := t.Context(), withoutQueues{store.Wrap(whole)}
	errOf := func(_ any, err error) error { return err }
	for name, err := range map[string]error{
		"List":             errOf(ops.List(ctx, db, ops.Filter{})),
		"Count":            errOf(ops.Count(ctx, db, ops.Filter{Kind: countersign.EffectSubject})),
		"Search":           errOf(ops.Search(ctx, db, "order-1")),
		"Status":           errOf(ops.Status(ctx, db)),
		"ReadNamedLimits":  errOf(ops.ReadNamedLimits(ctx, db, "")),
		"PlanErasure":      errOf(ops.PlanErasure(ctx, db, ops.ErasureQuery{ID: "order-1"})),
		"EraseDataSubject": errOf(ops.EraseDataSubject(ctx, db, ops.Decision{DryRun: true}, "ann", nil)),
	} {
		assert.ErrorIs(t, err, viewer.ErrHiddenQueues, name)
	}
}
