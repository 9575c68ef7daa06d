package limits

import "github.com/countersign/countersign/storetest/internal/suite"

var (
	needJobs       = []suite.Need{suite.NeedJobs, suite.NeedNamedLimits}
	needGivingUp   = []suite.Need{suite.NeedJobs, suite.NeedGivingUp, suite.NeedNamedLimits}
	needOperations = []suite.Need{suite.NeedQueues, suite.NeedNamedLimits}
)

// Cases are about named limits.
var Cases = []suite.Case{
	{Group: "limits", Name: "count_all_kinds_and_queues_of_an_event_store", Needs: needJobs, Run: countEverywhere},
	{Group: "limits", Name: "job_takes_all_its_limits_or_none", Needs: needJobs, Run: takeAllOrNone},
	{Group: "limits", Name: "racing_claims_share_the_places", Needs: needJobs, Run: raceForPlaces},
	{Group: "limits", Name: "keys_are_counted_apart", Needs: needJobs, Run: countKeys},
	{Group: "limits", Name: "compensations_and_ticks_have_keys", Needs: needGivingUp, Run: carryKeys},
	{Group: "limits", Name: "rate_counts_each_start", Needs: needJobs, Run: keepRates},
	{Group: "limits", Name: "throttled_job_pauses_its_key", Needs: needJobs, Run: throttle},

	{Group: "limits", Name: "ended_lease_is_voided_when_its_place_is_taken", Needs: needJobs, Run: voidEndedLeases},
	{Group: "limits", Name: "cancelled_job_keeps_its_place_while_it_runs", Needs: needOperations, Run: keepPlaceOfCancelledJob},
	{Group: "limits", Name: "places_commit_with_their_transaction", Needs: []suite.Need{suite.NeedJobs, suite.NeedTransactions, suite.NeedNamedLimits}, Run: rollBackPlaces},
	{Group: "limits", Name: "free_place_wakes_a_waiting_claim", Needs: needJobs, Run: wakeWaitingClaims},

	{Group: "limits", Name: "priority_goes_before_the_turns_of_queues_and_keys", Needs: needJobs, Run: takeTurns},
	{Group: "limits", Name: "waiting_job_holds_up_only_its_order_key", Needs: []suite.Need{suite.NeedJobs, suite.NeedOrderKeys, suite.NeedNamedLimits}, Run: combineOrderKeys},
	{Group: "limits", Name: "backlog_of_a_full_key_holds_up_no_others", Needs: needJobs, Run: passBacklogs},
	{Group: "limits", Name: "free_key_is_found_among_many", Needs: needJobs, Run: searchManyKeys},
	{Group: "limits", Name: "free_place_is_found_among_many_queues", Needs: needJobs, Run: searchManyQueues},
	{Group: "limits", Name: "kinds_that_share_a_limit_are_served_round_robin", Needs: needJobs, Run: rotateKinds},
	{Group: "limits", Name: "throttled_job_goes_behind_the_others", Needs: needGivingUp, Run: requeueThrottled},
	{Group: "limits", Name: "postponed_jobs_return_in_the_order_of_their_due_times", Needs: []suite.Need{suite.NeedJobs}, Run: requeueMany},

	{Group: "limits", Name: "stored_limits_bind_all_claims", Needs: needJobs, Run: bindAllClaims},
	{Group: "limits", Name: "newest_worker_decides", Needs: needJobs, Run: followNewestWorker},
	{Group: "limits", Name: "deployment_counts_the_running_jobs", Needs: needJobs, Run: deployBesideRunningJobs},
	{Group: "limits", Name: "key_keeps_its_own_values", Needs: []suite.Need{suite.NeedJobs, suite.NeedLimitKeys, suite.NeedNamedLimits}, Run: configureKeys},
	{Group: "limits", Name: "key_is_not_configured_in_the_wrong_event_store", Needs: []suite.Need{suite.NeedJobs, suite.NeedLimitKeys, suite.NeedNamedLimits}, Run: forgetEventStore},
	{Group: "limits", Name: "overrides_come_first_and_outlast_deployments", Needs: []suite.Need{suite.NeedJobs, suite.NeedLimitKeys, suite.NeedFlows, suite.NeedNamedLimits}, Run: overrideLimits},

	{Group: "limits", Name: "random_histories_agree_with_the_books", Needs: needJobs, Run: runRandomHistories},
}
