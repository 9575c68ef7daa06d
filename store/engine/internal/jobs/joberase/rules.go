package joberase

import (
	"encoding/json"
	"time"

	"github.com/countersign/countersign/internal/reserved"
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
	if known := row.DecodeActs(); known.Cancelled.Operator == reserved.Application { // its reason can come from a customer
		known.Cancelled.Reason = ""
		row.Acts, _ = json.Marshal(known) // texts and times can always be encoded
	}
	if known := row.DecodeActs(); known.Failures != "" { // an older release has completed it under a lease of this one
		known.Failures = ""
		row.Acts, _ = json.Marshal(known) // texts and times can always be encoded
	}
	running := row.IsStopping() && row.At > now.UnixMicro()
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
	row.UniqueKey = ""
	row.LimitKey = ""
	row.Cause = ""
	row.TraceAndMeta = ""
	row.SetWake(req.Scope.EventStore)
	return row
}

// erasedFlow is [erasedJob] for a flow that has ended. The reason of its cancellation can come from a customer, and what it has waited
// for names its steps. The audit log keeps the reasons of operators.
func erasedFlow(row schema.OccurrenceRow, req occurrence.EraseOccurrence, now time.Time) schema.OccurrenceRow {
	row = erasedJob(row, req, now)
	if len(row.Acts) == 0 {
		return row
	}
	known := row.DecodeActs()
	known.Cancelled.Reason = ""
	known.Retried.Reason = ""
	known.WaitsFor = ""
	row.Acts, _ = json.Marshal(known) // texts and times can always be encoded
	return row
}
