package verify

import (
	"cmp"
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// newJobs finds the rows that were written past the checks of their table. It does not apply the schemas of their kinds, which can
// still change.
func (v *verifier) newJobs(ctx context.Context) error {
	return table.Each(ctx, v.db, schema.NewJobTable, func(row schema.NewJobRow) {
		v.looked()
		what := fmt.Sprintf("row %d of new_jobs", row.Number)
		record := row.Record()
		record.IdempotencyID = cmp.Or(row.ID, "random")
		err := cmp.Or(row.Scope().Check(), countersign.CheckIdentity("kind", row.Kind), jobstep.CheckRecordable(row.Kind, row.ID), record.Check())
		switch {
		case err != nil:
			v.wrong(0, "new_job", what, "it will become a dead letter: %v", err)
		case row.InsertedAt.IsZero():
			v.wrong(0, "new_job", what, "the triggers of the table have not prepared it, so its run_at and its delay are ignored")
		}
	})
}
