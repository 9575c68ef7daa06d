package runner

import (
	"context"

	"github.com/countersign/countersign/internal/port"
)

// ForHandler sets the mark [port.Marks].ForHandler.
func ForHandler(ctx context.Context) context.Context {
	return port.Mark(ctx, func(m *port.Marks) { m.ForHandler = true })
}

// IsForHandler reports whether the context has the mark of [ForHandler].
func IsForHandler(ctx context.Context) bool { return port.MarksOf(ctx).ForHandler }
