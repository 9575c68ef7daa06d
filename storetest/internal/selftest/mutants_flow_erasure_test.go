package selftest

import (
	"context"
	"slices"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
)

const (
	erasesFlows       = "flows/erasure_covers_the_history_and_all_descendants"
	erasesPrunedFlows = "flows/erasure_finds_the_descendants_of_pruned_flows"
	erasesChildren    = "flows/an_erased_child_holds_its_parent_unless_it_had_ended"
)

var flowErasureMutants = []mutant{
	{"erasing a flow only cancels it", erasesFlows + " " + erasesChildren, instead(func(ctx context.Context, b *broken, r occurrence.EraseOccurrence, _ func(occurrence.EraseOccurrence) (any, error)) (any, error) {
		cancelled, err := b.Backend.CancelOccurrence(ctx, occurrence.CancelOccurrence(r))
		cancelled.Already = err != nil
		return cancelled, nil
	})},
	{"takes a pruned flow for erased", erasesPrunedFlows, instead(func(ctx context.Context, b *broken, r occurrence.EraseOccurrence, next func(occurrence.EraseOccurrence) (any, error)) (any, error) {
		job, err := b.Backend.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: r.Scope, ID: r.ID})
		if len(job.Payload) == 0 {
			return occurrence.Settled{State: job.State, Already: true}, err
		}
		return next(r)
	})},
	{"keeps the calls of flows", erasesFlows + " " + keepsCalls + " flows/a_dropped_flow_leaves_nothing_to_the_next", fault{driver: &driverFault{writes: func(writes []driver.Write) []driver.Write {
		return slices.DeleteFunc(writes, func(w driver.Write) bool { return w.Kind == driver.Delete && w.Table.Name == "evidence" })
	}}}},
}
