package facade

import (
	"context"

	"github.com/countersign/countersign/internal/port"
)

// BeforeEachSnapshot returns a context with which ObserveOccurrences calls a function before it loads each snapshot.
// The function can block, and its error ends the observation. A store that is not built on the engine never calls it.
func BeforeEachSnapshot(ctx context.Context, before func() error) context.Context {
	return port.Mark(ctx, func(m *port.Marks) { m.BeforeSnapshot = before })
}
