package facade

import (
	"context"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
)

// NoteJobsForEver records that a server has started which prunes nothing on purpose, so that operators are not warned of the end of
// an earlier policy for jobs. It does nothing if the store is not built on the engine.
func NoteJobsForEver(ctx context.Context, db any) error {
	noter, canNote := port.Of(db).(inspect.ForEverNoter)
	if !canNote {
		return nil
	}
	return noter.NoteForEver(ctx, inspect.JobRecords, inspect.JobIDRecords, inspect.EvidenceRecords)
}
