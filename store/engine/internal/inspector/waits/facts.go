package waits

import (
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Columns are what [ReadOwnFacts] needs.
const Columns = "queue_key number trigger_id phase at attempt order_key recorded_at not_before due_at epoch failed acts limit_key"

// These queries read the Columns.
var (
	JobAt     = table.With(schema.OccurrenceAt, table.Show(Columns))
	JobsAfter = table.With(jobqueue.PlacesAfter, table.Show(Columns))
	LastJobs  = table.With(JobsAfter, table.Reversed)
)

// OwnFacts are what the row of an unfinished job says by itself.
type OwnFacts struct {
	jobwait.Facts
	Acts schema.OccurrenceActs
}

// ReadOwnFacts decodes a row that has the [Columns].
func ReadOwnFacts(row *schema.OccurrenceRow, now time.Time) (f OwnFacts) {
	if len(row.Acts) > 0 {
		f.Acts = row.DecodeActs()
	}
	f.IsHeld = !f.Acts.HeldSince.IsZero()
	f.HasFailed = row.Failed || !f.Acts.FailingSince.IsZero()
	f.IsLater = row.Phase == schema.Delayed && row.At > now.UnixMicro()
	f.Stored = f.Acts.Wait
	return f
}

// FailingSince returns [inspect.FailingSince] of the row that has these facts.
func (f OwnFacts) FailingSince(row *schema.OccurrenceRow, now time.Time) time.Time {
	job := row.Occurrence
	job.FailingSince = f.Acts.FailingSince
	return inspect.FailingSince(job, now)
}
