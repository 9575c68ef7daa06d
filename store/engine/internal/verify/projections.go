package verify

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// checkpoints verifies the checkpoints of projections.
func (v *verifier) checkpoints(ctx context.Context) error {
	return each(ctx, v, schema.CheckpointTable, func(c schema.CheckpointRow) {
		v.looked()
		what := fmt.Sprintf("checkpoint of projection %q for owner %q", c.Projection, c.Owner)
		through := c.Through
		refer(v, schema.OwnerByID, schema.OwnerRow{ID: c.Owner}, func(owner *schema.OwnerRow) {
			var at uint64
			if owner != nil {
				at = owner.Position
			}
			if owner == nil || through > at {
				v.wrong(0, "checkpoint_past_owner", what, "it is at position %d, and the owner at %d", through, at)
			}
		})
		if err := (proof.Checkpoint{Through: c.Through, ProjectionVersion: c.Version, Entries: schema.DecodeEntries(c.Entries)}).Validate(); err != nil {
			v.wrong(0, "checkpoint", what, "%v", err)
		}
	})
}
