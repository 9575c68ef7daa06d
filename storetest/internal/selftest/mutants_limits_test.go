package selftest

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
)

const (
	inLimits      = "limits/random_histories_agree_with_the_books"
	inLimitKeys   = "limits/keys_are_counted_apart"
	inThrottles   = "limits/throttled_job_pauses_its_key"
	inVoiding     = "limits/ended_lease_is_voided_when_its_place_is_taken"
	inKeyTurns    = "limits/priority_goes_before_the_turns_of_queues_and_keys"
	inKeyValues   = "limits/key_keeps_its_own_values"
	inOverrides   = "limits/overrides_come_first_and_outlast_deployments"
	inDeployments = "limits/deployment_counts_the_running_jobs"
)

// eachLimit returns a fault that changes the limits that claims bring.
func eachLimit(change func(r *claiming, kind string, limit *occurrence.LimitDefinition)) fault {
	return sends(func(_ *broken, r *claiming) {
		for kind, limits := range r.Limits {
			for i := range limits {
				change(r, kind, &limits[i])
			}
		}
	})
}

// losesColumn returns a fault that stores nothing in a column.
func losesColumn(table, column string) fault {
	return fault{driver: &driverFault{writes: func(writes []driver.Write) []driver.Write {
		for _, w := range writes {
			given := w.Given()
			for i := range w.Values {
				if w.Table.Name == table && w.Table.Columns[given[i%w.Width]].Name == column {
					w.Values[i] = nil
				}
			}
		}
		return writes
	}}}
}

// hidesJobs returns a fault whose claims don't return the jobs whose ids begin with a prefix.
func hidesJobs(prefix string) fault {
	return returns(func(_ *broken, _ claiming, res *[]occurrence.Claimed, _ *error) {
		*res = slices.DeleteFunc(*res, func(job occurrence.Claimed) bool { return strings.HasPrefix(job.IdempotencyID, prefix) })
	})
}

func (b *broken) ConfigureLimitKey(ctx context.Context, r occurrence.ConfigureLimitKey) error {
	_, err := through(ctx, b, r, func(ctx context.Context, r occurrence.ConfigureLimitKey) (any, error) {
		return nil, b.Backend.(occurrence.LimitConfigurer).ConfigureLimitKey(ctx, r)
	})
	return err
}

var limitMutants = []mutant{
	// Counting.
	{"ignores named limits", inLimits, sends(func(_ *broken, r *claiming) { r.Limits = nil })},
	{"counts each kind apart", "limits/count_all_kinds_and_queues_of_an_event_store limits/racing_claims_share_the_places " + inLimits,
		eachLimit(func(_ *claiming, kind string, limit *occurrence.LimitDefinition) { limit.Name += kind })},
	{"takes only the first limit of a job", "limits/job_takes_all_its_limits_or_none " + inLimits, sends(func(_ *broken, r *claiming) {
		for kind, limits := range r.Limits {
			r.Limits[kind] = limits[:min(len(limits), 1)]
		}
	})},
	{"counts all keys together", inLimitKeys + " " + inLimits, eachLimit(func(_ *claiming, _ string, limit *occurrence.LimitDefinition) { limit.PerKey = false })},
	{"ignores the case of limit keys", inLimitKeys, eachRecord(func(r *occurrence.Record) { r.LimitKey = strings.ToLower(r.LimitKey) })},
	{"forgets the limit key of a schedule", "limits/compensations_and_ticks_have_keys", losesColumn("schedules", "limit_key")},
	{"forgets the tokens of named limits", "limits/rate_counts_each_start " + inLimits, losesColumn("limit_keys", "rate_at")},
	{"forgets pauses", inThrottles + " " + inLimits, losesColumn("limit_keys", "paused_until")},
	{"throttles for a minute at most", inThrottles, sends(func(_ *broken, r *occurrence.ReleaseOccurrence) { r.Delay = min(r.Delay, time.Minute) })},

	// Places.
	{"forgets places", inVoiding + " " + inLimits, losesColumn("limit_keys", "places")},
	{"renews a voided lease", inVoiding + " " + inDeployments + " " + inLimits, sends(func(b *broken, r *occurrence.RenewLease) {
		r.Lease = currentLease(b, r.Scope, r.Lease)
	}).and(losesColumn("occurrences", "acts"))}, // which says that it was voided
	{"a cancellation frees the place", "limits/cancelled_job_keeps_its_place_while_it_runs " + inLimits, sends(func(b *broken, r *occurrence.CancelOccurrence) {
		job, _ := b.Backend.ReadOccurrence(context.Background(), occurrence.ReadOccurrence{Scope: r.Scope, ID: r.ID})
		_, _ = b.Backend.ReleaseOccurrence(context.Background(), occurrence.ReleaseOccurrence{Scope: r.Scope, Lease: occurrence.Lease{ID: r.ID, Epoch: job.Epoch}})
	})},
	{"a pause survives a rollback", "limits/places_commit_with_their_transaction", sends(func(b *broken, r *occurrence.ReleaseOccurrence) {
		b.data.put("throttled", *r)
	}).and(sends(func(b *broken, _ *claiming) {
		if r, ok := b.data.get("throttled").(occurrence.ReleaseOccurrence); ok {
			_, _ = b.Backend.ReleaseOccurrence(context.Background(), r)
		}
	}))},
	{"does not wait for a place", "limits/free_place_wakes_a_waiting_claim", sends(func(_ *broken, r *claiming) { r.Wait = 0 })},

	// Order.
	{"forgets the turns of kinds", "limits/kinds_that_share_a_limit_are_served_round_robin", losesColumn("queue_triggers", "last_turn")},
	{"a returning job keeps its position", "limits/throttled_job_goes_behind_the_others limits/postponed_jobs_return_in_the_order_of_their_due_times",
		losesColumn("occurrences", "acts")},
	{"forgets the turns of keys", inKeyTurns, losesColumn("queue_triggers", "key_turns")},
	{"has no priorities among keys", inKeyTurns + " " + inLimits, eachRecord(func(r *occurrence.Record) { r.Priority = 0 })},
	{"a limit key replaces the order key", "limits/waiting_job_holds_up_only_its_order_key", eachRecord(func(r *occurrence.Record) {
		if r.LimitKey != "" {
			r.OrderKey = ""
		}
	})},
	{"stops at the backlog of a full key", "limits/backlog_of_a_full_key_holds_up_no_others", hidesJobs("free")},
	{"stops after many full keys", "limits/free_key_is_found_among_many", hidesJobs("behind")},
	{"does not look at a full queue again", "limits/free_place_is_found_among_many_queues", hidesJobs("keyed")},

	// Definitions.
	{"forgets the values of keys", inKeyValues + " " + inLimits, losesColumn("limit_keys", "configured")},
	{"forgets the override of a limit", inOverrides + " " + inLimits, losesColumn("limits", "overridden")},
	{"forgets the override of a key", inOverrides, losesColumn("limit_keys", "overridden")},
	{"takes an empty event store for the default one", "limits/key_is_not_configured_in_the_wrong_event_store", sends(func(_ *broken, r *occurrence.ConfigureLimitKey) {
		r.EventStore = cmp.Or(r.EventStore, countersign.DefaultScope().EventStore)
	})},
	{"never takes the values of a key back", inKeyValues, sends(func(_ *broken, r *occurrence.ConfigureLimitKey) { r.Concurrency = cmp.Or(r.Concurrency, 4) })},
	{"a claim without limits removes them", "limits/stored_limits_bind_all_claims " + inLimits, sends(func(_ *broken, r *claiming) {
		if r.Limits == nil {
			r.Worker += time.Now().String()
			r.Limits = map[string][]occurrence.LimitDefinition{"a": {}}
		}
	})},
	{"each claim stores its limits", "limits/newest_worker_decides", instead(func(ctx context.Context, b *broken, r claiming, next func(claiming) (any, error)) (any, error) {
		newcomer := r
		newcomer.Scope = countersign.Namespace{EventStore: r.Scope.EventStore, Name: "empty"}.Scope()
		newcomer.Worker = time.Now().String()
		_, _ = b.Backend.ClaimOccurrences(ctx, newcomer)
		return next(r)
	})},
}
