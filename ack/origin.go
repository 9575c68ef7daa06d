package ack

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/tenant"
)

// withOrigin returns the context for all functions of the user that are called for a delivery. What they record or send has this
// cause. If the delivery is a job, what they send belongs to its tenant.
func withOrigin(ctx context.Context, cause countersign.Subject, d Delivery) context.Context {
	if j := jobOf(d); j != nil {
		ctx = tenant.NewContext(ctx, j.Scope.Namespace)
	}
	return countersign.WithCause(ctx, cause)
}
