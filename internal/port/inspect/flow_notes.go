package inspect

import (
	"context"

	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
)

// A FlowNoteReader is a [Reader] that knows more of flows than their jobs tell. Every reader of the engine is one.
type FlowNoteReader interface {
	// ReadFlowNotes returns the notes of some flows, by their ids. It reads no history, and its reads don't grow with the flows.
	ReadFlowNotes(ctx context.Context, flows []occurrence.Occurrence) (map[string]FlowNote, error)
}

// A FlowNote is zero for most flows.
type FlowNote struct {
	Unread     int      // signals that are not dismissed
	Overlooked []string // if the flow goes on, the names that a dismissal deletes: see [flowstore.Round].Overlooked
	Warning    flowstore.Warning
	First      *flowstore.Waiting // if it waits in a First
}
