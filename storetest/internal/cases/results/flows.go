package results

import (
	"strings"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/cases/flows"
	"github.com/countersign/countersign/storetest/internal/sample"
)

// compareFlows lets a flow wait in both stores, and compares its job and its history.
func compareFlows(p *Pair) {
	if !flows.CanRunFlows(p, p.Tested.handle) {
		return
	}
	longName := strings.Repeat("é", 80) // twice that is more than a short text column holds
	signal := flow.NewSignal[string](longName)
	for _, backend := range []any{p.Tested.handle, p.reference.handle} {
		db := backend.(occurrence.Recorder)
		ref, err := flows.OrderFlow.Start(p.Context(), db, "input", &occurrence.RecordOptions{ID: "order", Scope: scriptQueue})
		if err != nil {
			p.Fatalf("start a flow: %v", err)
		}
		if _, err := flows.PaidSignal.SendOnce(p.Context(), db, ref, "event", "early"); err != nil {
			p.Fatalf("send a signal: %v", err)
		}
		worker := flows.NewWorker(db, scriptQueue)
		flows.OrderFlow.Handle(worker, func(f *flow.Run, _ string) (string, error) { return signal.Await(f, longName, sample.Day) })
		if _, err := worker.RunDue(p.Context()); err != nil {
			p.Fatalf("run the flow: %v", err)
		}
	}
	p.read("ReadOccurrence", occurrence.ReadOccurrence{Scope: scriptQueue, ID: occurrence.ID(scriptQueue, flows.OrderFlow.Trigger(), "order")})
	p.read("ListOccurrences", occurrence.ListOccurrences{Scope: scriptQueue})
	p.read("ObserveOccurrences", occurrence.ObserveOccurrences{Scope: scriptQueue})
}
