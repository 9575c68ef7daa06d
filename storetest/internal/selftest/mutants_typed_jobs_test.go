package selftest

import (
	"cmp"
	"context"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

const (
	inDelays = "queues/jobs_wait_as_long_as_asked"
	inGiveUp = "queues/quarantined_job_is_given_up_once"
	inRates  = "queues/rate_limit_holds_over_all_workers"
)

var typedJobMutants = []mutant{
	{"ignores unique keys", "queues/unique_key_holds_until_the_first_attempt queues/racing_records_share_a_unique_key", eachRecord(func(r *occurrence.Record) {
		r.UniqueKey = ""
		r.Replace = false
	})},
	{"a duplicate of a waiting job counts as new", "queues/duplicate_keeps_the_waiting_job_from_beginning", returns(func(_ *broken, r recordAll, res *[]occurrence.Recorded, _ *error) {
		for i := range *res {
			if r.Records[i].UniqueKey != "" {
				(*res)[i].AlreadyRecorded = false
			}
		}
	})},
	{"frees each key with the first attempt", "queues/unique_key_can_hold_until_its_job_has_ended queues/racing_records_leave_one_job_unfinished", eachRecord(func(r *occurrence.Record) {
		r.UntilEnded = false
	})},
	{"closes no job", "queues/compensation_can_close_its_job", sends(func(_ *broken, r *occurrence.CompleteOccurrence) { r.ClosesGivenUp = false })},
	{"closes every job", "queues/compensation_can_close_its_job", sends(func(_ *broken, r *occurrence.CompleteOccurrence) { r.ClosesGivenUp = true })},
	{"replaces no job", "queues/debounced_job_replaces_the_waiting_one", eachRecord(func(r *occurrence.Record) { r.Replace = false })},
	{"debounces for ever", "queues/debounced_job_has_a_longest_wait queues/overdue_debounced_job_passes_a_backlog", eachRecord(func(r *occurrence.Record) { r.MaxDelay = 0 })},
	{"reads no payloads", "queues/job_is_read_and_cancelled_by_its_own_id", returns(func(_ *broken, _ occurrence.ReadOccurrence, o *occurrence.Occurrence, _ *error) { o.Payload = nil })},
	{"takes a zero scope for that of an application", "queues/zero_scope_is_the_default_queue", sends(func(_ *broken, r *occurrence.ReadOccurrence) {
		r.Scope = cmp.Or(r.Scope, countersign.Application("default"))
	})},
	{"ignores the delay of a record", inDelays, eachRecord(func(r *occurrence.Record) { r.Delay = 0 })},
	{"ignores the delay of a failure", inDelays, sends(func(_ *broken, r *occurrence.FailOccurrence) { r.Delay = 0 })},
	{"ignores the time of a release", inDelays, sends(func(_ *broken, r *occurrence.ReleaseOccurrence) { r.Until = time.Time{} })},
	{"a claim removes the rate limit", inRates, sends(func(b *broken, r *claiming) {
		_, _ = b.Backend.ConfigureTrigger(context.Background(), occurrence.ConfigureTrigger{Scope: r.Scope, Trigger: "a", NoRateLimit: true})
	})},
	{"keeps a rate limit that is removed", inRates, sends(func(_ *broken, r *occurrence.ConfigureTrigger) { r.NoRateLimit = false })},
	{"ignores definitions", "queues/claims_store_what_a_definition_changes", sends(func(_ *broken, r *claiming) { r.Definitions = nil })},
	{"gives up no job", inGiveUp, sends(func(_ *broken, r *claiming) {
		for name, d := range r.Definitions {
			d.GivesUp = false
			r.Definitions[name] = d
		}
	})},
	{"finds the unique key of another kind", "queues/unique_key_finds_its_latest_job", sends(func(_ *broken, r *occurrence.FindUniqueKey) { r.Trigger = "a" })},
	{"rounds integers", "queues/wide_integers_are_compared_exactly", eachRecord(func(r *occurrence.Record) {
		if number, err := strconv.ParseFloat(string(r.Payload), 64); err == nil {
			r.Payload = strconv.AppendFloat(nil, number, 'g', -1, 64)
		}
	})},
}
