package engine

import (
	"context"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/engine/internal/events"
)

// DeferCursor implements the interface cursorDeferrer of package eventlog.
func (p *txPort) DeferCursor(ctx context.Context, known eventlog.ObserverState, event uint64) (bool, error) {
	return events.DeferCursor(ctx, p.tx.Events, known, event)
}
