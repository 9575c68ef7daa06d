package inspect

// Usage says which features a store uses. Finished records count too.
type Usage struct {
	Jobs       bool
	Schedules  bool
	Effects    bool
	Deliveries bool // also refusals, dead letters and failing messages
	Observers  bool // also projections
	Owners     bool // other than those of the outbox
}
