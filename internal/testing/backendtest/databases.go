package backendtest

import (
	"slices"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/storetest"
)

// This file chooses the cases of package storetest for SQLite, Postgres and MongoDB. The engine has each rule once, so
// CI runs the other cases only on memory.

// concurrentGroups are the groups of [RunConcurrentCases].
var concurrentGroups = []string{"concurrency", "transactions"}

// databaseCases depend on each database.
var databaseCases = []string{
	// The user's rows, transactions and contexts.
	"rows",
	"once",
	"messages/commit_with_their_transaction",
	"queues/follow_up_work_commits_with_its_transaction",
	"evidence/evidence_commits_with_its_transaction",
	"relays/receipts_commit_with_their_transaction",
	"flows/rows_commit_with_the_outcome_of_their_step",
	FlowRequests,
	LimitRequests,

	// Values at the limits, the database's clock and its notices.
	"events",
	"values/longest_names_are_kept",
	"values/contents_come_back_byte_by_byte",
	"values/numbers_and_times_are_exact",
	"queues/waiting_workers_are_woken",
	"relays/waiting_relays_are_woken",

	// A broad case of each domain, so that its queries reach the database.
	"random",
	"relays/effects_are_claimed_in_order",
	"evidence/records_follow_the_rules",
	"queues/pages_have_everything_once",
	"limits/count_all_kinds_and_queues_of_an_event_store",
	"flows/each_kind_of_step_is_made_and_undone_once",
	"projections/projections_follow_the_history",
	"retention/old_messages_are_refused",
	"retention/each_policy_sees_all_records",
	"operations/what_waits_is_told",
}

// serverCases depend on Postgres and MongoDB. SQLite has one writer at a time, as memory has, and no limit on the size
// of a message.
var serverCases = []string{
	"handle/calls_that_can_not_be_carried_out_leave_no_trace",

	// The largest requests.
	"values/largest_requests_are_accepted",
	"flows/each_value_can_have_the_size_of_a_payload",

	// Transactions that overlap.
	"queues/work_has_one_worker_at_a_time",
	"queues/schedules_record_each_tick_once",
	"queues/records_see_the_revisions_of_other_processes",
	"queues/racing_records_share_a_unique_key",
	"queues/racing_records_leave_one_job_unfinished",
	"queues/duplicate_keeps_the_waiting_job_from_beginning",
	"queues/rate_limit_holds_over_all_workers",
	"queues/order_key_is_worked_while_it_grows",
	"limits/racing_claims_share_the_places",
	"relays/effects_have_one_relay_at_a_time",
	"messages/of_concurrent_senders_all_arrive",
	"evidence/messages_have_one_worker_at_a_time",
	"evidence/marked_letter_has_one_taker",
	"projections/feed_has_every_owner_that_moves",
	"retention/messages_are_handled_once_while_others_are_deleted",
	"flows/a_lost_lease_commits_nothing",
	"flows/a_late_sender_can_commit",
	"flows/a_signal_meets_the_beginning_of_its_wait",
	"flows/a_signal_meets_its_timeout",
	"flows/a_signal_meets_the_end",
	"flows/a_signal_meets_the_end_of_a_round",
	"flows/the_last_children_end_at_once",
	"flows/a_child_ends_as_its_parent_begins_to_wait",
	"flows/a_retry_meets_the_replay_of_a_held_child",
	"flows/a_cancellation_meets_the_completion",
	"flows/two_sources_of_first_come_at_once",
	"flows/concurrent_flows_end_whole_or_undone",
}

// outageCases are the sample of [RunOutages].
var outageCases = []string{
	"kill",
	"wire/each_message_of_a_handled_message_lost",
	"wire/network_that_goes_down",
	"wire/silent_network_ends_with_the_context",
	"wire/faults_at_random",
}

// RunConcurrentCases runs the cases that make test has besides the fixtures, and that make test-race repeats.
// The test must not be parallel, because one case counts the goroutines of the process.
func RunConcurrentCases(t *testing.T, h storetest.Harness) {
	t.Helper()
	RunCases(t, h, append([]string{"once/concurrent_deliveries_get_one_answer"}, concurrentGroups...)...)
	RunCases(t, h, "handle/closed_during_calls") // by itself, so it runs alone
}

// RunOutages runs a sample of the cases that cut connections or kill the server, or all of them under make thorough.
func RunOutages(t *testing.T, h storetest.Harness) {
	t.Helper()
	RunSample(t, h, outageCases...)
}

// RunDatabaseCases runs the cases that depend on the database. Under make thorough, it runs all groups except
// [FixtureGroup] and those of [RunConcurrentCases] and [RunOutages]. The test must not be parallel.
func RunDatabaseCases(t *testing.T, h storetest.Harness) {
	t.Helper()
	names := slices.Clone(databaseCases)
	if h.Wire {
		names = append(names, serverCases...)
	} else {
		names = append(names, "handle") // on a server, its sweep of cancellations takes as long as all other cases
	}
	if tier.IsThorough() {
		withOwnTest := append([]string{FixtureGroup, "wire", "kill"}, concurrentGroups...)
		names = nil
		for _, c := range storetest.Cases() {
			if !slices.Contains(withOwnTest, c.Group) {
				names = append(names, c.Group)
			}
		}
	}
	RunCases(t, h, names...)
}
