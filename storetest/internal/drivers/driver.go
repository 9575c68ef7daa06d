package drivers

import (
	"context"
	"testing"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// An OpenDriver opens another handle on a database. Each call stands for another process.
type OpenDriver func(ctx context.Context) (driver.Driver, error)

// Run runs all [Cases], each as a subtest on a database from fresh.
func Run(t *testing.T, fresh func(t *testing.T) OpenDriver) {
	t.Helper()
	for _, c := range Cases {
		t.Run(c.Name, func(t *testing.T) {
			suite.Guard(t, "", func(guarded suite.T) { RunCase(guarded, fresh(t), c.Run) })
		})
	}
}

// RunCase must be called under [suite.Guard].
func RunCase(t suite.T, open OpenDriver, run func(*driverSession)) {
	s := &driverSession{T: t, open: open}
	s.db = s.openHandle()
	run(s)
}

// A Case checks one part of the contract. Before each step, it says with [driverSession.suspect] what a failure would mean.
type Case struct {
	Name string
	Run  func(*driverSession)
}

// Cases are all cases, the simple ones first.
var Cases = []Case{
	// Rows.
	{"writes_change_only_their_rows", (*driverSession).writeEachTable},
	{"queries_follow_their_options", (*driverSession).readEachKind},
	{"reads_of_one_call_stay_apart", (*driverSession).readTogether},
	{"integers_have_64_bits", (*driverSession).storeIntegers},
	{"texts_are_compared_byte_by_byte", (*driverSession).storeTexts},
	{"bytes_are_compared_byte_by_byte", (*driverSession).storeBytes},
	{"longest_keys_are_kept", (*driverSession).storeLongestKeys},
	{"large_values_are_kept", (*driverSession).storeLargeValues},
	{"columns_of_a_key_stay_apart", (*driverSession).separateKeyColumns},
	{"delete_all_works_in_each_table", (*driverSession).deleteFromEachTable},
	{"calls_take_many_rows", (*driverSession).storeManyRows},
	{"memory_is_not_shared", (*driverSession).shareNoMemory},
	{"columns_of_later_releases_are_kept", (*driverSession).keepLaterColumns},
	{"row_that_exists_is_not_inserted", (*driverSession).insertTwice},
	{"unique_indexes_refuse_a_second_row", (*driverSession).breakUniqueIndexes},
	{"random_writes_and_reads_follow_the_model", (*driverSession).followTheModel},
	{"sizes_are_exact_or_say_so", (*driverSession).measureTables},

	// One transaction.
	{"error_of_the_body_writes_nothing", (*driverSession).failInTheBody},
	{"ignored_error_splits_no_transaction", (*driverSession).ignoreFailedWrite},
	{"contexts_are_checked", (*driverSession).endContexts},
	{"time_has_microseconds", (*driverSession).readClock},
	{"time_is_one_running_clock", (*driverSession).compareClocks},
	{"notices_follow_the_commit", (*driverSession).notifyWithoutCommit},

	// Transactions that overlap.
	{"only_commits_are_seen", (*driverSession).readUncommitted},
	{"reads_are_one_state", (*driverSession).readOneState},
	{"locks_end_with_the_transaction", (*driverSession).releaseLocks},
	{"locked_rows_are_changed_one_after_another", (*driverSession).holdLocks},
	{"reserved_names_are_held_one_after_another", (*driverSession).holdReservations},
	{"reads_are_as_new_as_the_lock", (*driverSession).readAfterLock},
	{"skipped_rows_are_not_found", (*driverSession).skipLocked},
	{"brief_reads_give_up", (*driverSession).lockBriefly},
	{"one_of_many_inserts_a_new_row", (*driverSession).insertAtOnce},
	{"writes_of_one_row_are_all_kept", (*driverSession).writeAtOnce},
	{"body_runs_again_after_a_deadlock", (*driverSession).provokeDeadlocks},

	// Optimistic writes.
	{"guess_is_checked", (*driverSession).checkGuesses},
	{"guess_meets_the_faults_of_its_commit", guessWithFaults},

	// Deleting along an index.
	{"purges_delete_what_they_return", (*driverSession).checkPurges},
	{"purges_leave_changed_rows", (*driverSession).purgeBesideChange},
}
