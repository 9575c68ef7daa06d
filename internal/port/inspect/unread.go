package inspect

import (
	"context"

	"github.com/countersign/countersign/occurrence"
)

// An UnreadReader is a [Reader] that knows of the signals that flows have left unread. Every reader of the engine is one.
type UnreadReader interface {
	// CountUnread returns how many signals each of some ended flows has left unread, by their ids. It leaves out the flows that have
	// none, or were dismissed. Its reads don't grow with the flows.
	CountUnread(ctx context.Context, flows []occurrence.Occurrence) (map[string]int, error)
}
