package selftest

import (
	"maps"
	"time"

	"github.com/countersign/countersign/occurrence"
)

const (
	resetsAttempts      = "steps/a_new_result_resets_the_attempts"
	holdsJobs           = "queues/held_job_counts_nothing_and_keeps_its_key"
	compensatesInOrder  = "queues/compensation_keeps_its_order_key"
	compensatesInLimits = "queues/compensation_shares_the_limits_of_its_job"
)

var progressMutants = []mutant{
	{"counts all attempts", resetsAttempts, returns(func(_ *broken, _ occurrence.ReadOccurrence, o *occurrence.Occurrence, _ *error) {
		o.UncountedAttempts = 0
	})},
	{"does not say since when a job fails", resetsAttempts, returns(func(_ *broken, _ occurrence.ReadOccurrence, o *occurrence.Occurrence, _ *error) {
		o.FailingSince = time.Time{}
	})},
	{"takes a hold for a failure", holdsJobs, sends(func(_ *broken, r *occurrence.FailOccurrence) { r.Hold = false })},
	{"claims compensations apart from their jobs", compensatesInOrder + " " + compensatesInLimits, sends(func(_ *broken, r *occurrence.ClaimOccurrences) {
		if _, hasBoth := r.Definitions[occurrence.GiveUpTrigger("a")]; hasBoth {
			r.Definitions = maps.Clone(r.Definitions)
			delete(r.Definitions, occurrence.GiveUpTrigger("a"))
			r.Triggers = []string{"a"}
		}
	})},
}
