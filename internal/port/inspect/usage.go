package inspect

import "context"

// A UsageReader is a [Reader] that can tell which features a store has records of.
type UsageReader interface {
	// ReadUsage returns known with the features added that have a record. It makes one request, which reads at most two rows of each
	// table, and none for the features that are known.
	ReadUsage(ctx context.Context, known Usage) (Usage, error)
}

// Usage says which features a store uses. Finished records count too.
type Usage struct {
	Jobs       bool
	Schedules  bool
	Effects    bool
	Deliveries bool // also refusals, dead letters and failing messages
	Observers  bool // also projections
	Owners     bool // other than those of the outbox
}
