package inspect

import "github.com/countersign/countersign/internal/flowstore"

// A FlowNote is zero for most flows.
type FlowNote struct {
	Unread     int      // signals that are not dismissed
	Overlooked []string // if the flow goes on, the names that a dismissal deletes: see [flowstore.Round].Overlooked
	Warning    flowstore.Warning
	First      *flowstore.Waiting // if it waits in a First
}
