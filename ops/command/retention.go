package command

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/ops"
)

var repairRetentionCommand = command{
	name: "repair-retention", about: "Accept new messages again after the clock was ahead. It lowers the retention watermarks that are in the future.", example: `-reason "the clock was a year ahead" shop.db`,
	access: Write, run: repairRetention, flags: acting,
}

// A loweredMark is an [ops.LoweredMark] in JSON.
type loweredMark struct {
	ops.LoweredMark
	DryRun bool `json:"dry_run,omitzero"`
}

func repairRetention(ctx context.Context, c *call) (bool, error) {
	if !c.dryRun && (c.reason == "" || c.reason == placeholderReason) {
		return false, c.misused("-reason must say why")
	}
	marks, err := ops.RepairRetention(ctx, c.db, ops.RetentionRepair{Operator: c.operator, Reason: c.reason, DryRun: c.dryRun, NotBefore: time.Now()})
	verb := "lowered"
	if c.dryRun {
		verb = "would lower"
	}
	for _, m := range marks {
		sentence := fmt.Sprintf("%s the watermark of %s %q from %s to %s", verb, m.Kind, m.Name, m.From.Format(time.RFC3339), m.To.Format(time.RFC3339))
		if printErr := c.printResult(sentence, loweredMark{m, c.dryRun}); printErr != nil {
			return false, errors.Join(err, printErr)
		}
	}
	if len(marks) == 0 && err == nil && !c.json {
		fmt.Fprintln(c.out, "no retention watermark is in the future")
	}
	return false, err
}
