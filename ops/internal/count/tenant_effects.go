package count

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/list"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// countEffectsOfTenants reads the lists, because the backlog of the outbox does not tell tenants apart.
func countEffectsOfTenants(ctx context.Context, v *record.View, f model.Filter, t tally) error {
	for _, state := range list.States(countersign.EffectSubject) {
		if state != record.StateParked && v.Port == nil {
			continue
		}
		f.State = occurrence.State(state)
		n := 0
		isCut, err := list.Visit(ctx, v, countersign.EffectSubject, f, mostListed, func(model.Item) { n++ })
		if err != nil {
			return err
		}
		t.add(state, n, isCut)
		if state == record.StateParked {
			t.add("", n, isCut)
		}
	}
	return nil
}
