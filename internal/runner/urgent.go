package runner

import (
	"context"

	"github.com/countersign/countersign/internal/port"
)

// Urgent sets the mark [port.Marks].Urgent.
func Urgent(ctx context.Context) context.Context {
	return port.Mark(ctx, func(m *port.Marks) { m.Urgent = true })
}

// NotUrgent removes the mark of [Urgent], from a request that would hold up other urgent ones.
func NotUrgent(ctx context.Context) context.Context {
	return port.Mark(ctx, func(m *port.Marks) { m.Urgent = false })
}

// IsUrgent reports whether the context has the mark of [Urgent].
func IsUrgent(ctx context.Context) bool { return port.MarksOf(ctx).Urgent }
