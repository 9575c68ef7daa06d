package jobs

import (
	"encoding/json"
	"time"

	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// erasedJob returns what is left of an occurrence.
func erasedJob(row schema.OccurrenceRow, req occurrence.EraseOccurrence, now time.Time) schema.OccurrenceRow {
	decision, err := queuerules.DecideCancel(row.ToItem(req.Scope), occurrence.CancelOccurrence(req), now)
	if err == nil { // else it has ended before
		row = schema.NewOccurrenceRow(row.Queue, decision.Item, now)
	}
	running := row.IsHeld() && row.At > now.UnixMicro()
	if running && row.OrderKey != "" {
		known := row.DecodeActs()
		known.KeyErased = true
		row.Acts, _ = json.Marshal(known) // texts and times can always be encoded
	}
	if !running && row.Phase < schema.Pruned {
		row.Phase += schema.Pruned
		row.At = row.EndedAt.UnixMicro()
	}
	row.Payload = nil
	row.LastError = ""
	row.OrderKey = ""
	row.Cause = ""
	row.Trace = ""
	return row
}
