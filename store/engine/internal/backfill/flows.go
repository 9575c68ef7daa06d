package backfill

import (
	"context"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobs/jobprune"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// sweptProperty exists if the retention of a release from 0.5 to 0.13 has done the work of [deleteLeftChildren].
const sweptProperty = "retention of children"

// deleteLeftChildren deletes the pruned children that release 0.4 has left when it pruned their parents.
func deleteLeftChildren(ctx context.Context, db driver.Driver, at *position) (isLast bool, err error) {
	if swept, err := txn.ReadProperty(ctx, db, schema.PropertyByName, sweptProperty); err != nil || swept != "" {
		return true, err
	}
	after := jobprune.SweepPosition{Queue: at.Key, Trigger: at.Name, Phase: at.Phase, At: at.At, Number: at.Number}
	step, err := jobprune.DeleteLeftChildren(ctx, &txn.Handle{DB: db}, after, pageRows)
	next := step.Next
	*at = position{
		Part: at.Part, Key: next.Queue, Name: next.Trigger, Phase: next.Phase, At: next.At, Number: next.Number,
	}
	return step.End, err
}
