package storetest

import (
	"strings"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
)

// compareFlows lets a flow wait in both stores, and compares its job and its history.
func compareFlows(p *pair) {
	if !canRunFlows(p, p.tested.handle) {
		return
	}
	longName := strings.Repeat("é", 80) // twice that is more than a short text column holds
	signal := flow.NewSignal[string](longName)
	for _, backend := range []any{p.tested.handle, p.reference.handle} {
		db := backend.(occurrence.Recorder)
		ref, err := orderFlow.Start(p.Context(), db, "input", &occurrence.RecordOptions{ID: "order", Scope: scriptQueue})
		if err != nil {
			p.Fatalf("start a flow: %v", err)
		}
		if _, err := paidSignal.SendOnce(p.Context(), db, ref, "event", "early"); err != nil {
			p.Fatalf("send a signal: %v", err)
		}
		worker := newFlowWorker(db, scriptQueue)
		orderFlow.Handle(worker, func(f *flow.Run, _ string) (string, error) { return signal.Await(f, longName, day) })
		if _, err := worker.RunDue(p.Context()); err != nil {
			p.Fatalf("run the flow: %v", err)
		}
	}
	p.read("ReadOccurrence", occurrence.ReadOccurrence{Scope: scriptQueue, ID: occurrence.ID(scriptQueue, orderFlow.Trigger(), "order")})
	p.read("ListOccurrences", occurrence.ListOccurrences{Scope: scriptQueue})
	p.read("ObserveOccurrences", occurrence.ObserveOccurrences{Scope: scriptQueue})
}
