package selftest

import (
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/occurrence"
)

var attemptMutants = []mutant{
	{"takes a renewal for the beginning of an attempt", "queues/running_attempt_has_the_time_of_its_claim", returns(func(_ *broken, _ occurrence.ReadOccurrence, o *occurrence.Occurrence, _ *error) {
		if o.State == occurrence.InProgress {
			o.ClaimedAt = o.LeaseUntil.Add(-occurrence.DefaultLease)
		}
	})},
	{"forgets the attempts before the first of two retries", "queues/attempts_are_counted_across_retries", returns(func(_ *broken, _ occurrence.ReadOccurrence, o *occurrence.Occurrence, _ *error) {
		o.EarlierAttempts = min(o.EarlierAttempts, 2)
	})},
	{"drops the error of a call", "steps/a_call_has_its_error_while_it_is_in_doubt", sends(func(_ *broken, r *ack.RecordEvidence) { r.Job.Error = "" })},
	{"lists acts without an end", "results/time_ranges", sends(func(_ *broken, r *audit.ListActs) { r.Until = time.Time{} })},
}
