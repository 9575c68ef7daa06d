package storetest

import (
	"context"
	"testing"

	"github.com/countersign/countersign/store/driver"
)

// An OpenDriver opens another handle on a database. Each call stands for another process.
type OpenDriver func(ctx context.Context) (driver.Driver, error)

// RunDriver checks the contract of package [driver], with one subtest for each case. fresh is called for each case, and returns an
// empty database with the tables of [github.com/countersign/countersign/store/engine.Tables]. The driver must use the database's own
// clock.
//
// Run it before [Run], because a failure here says what is wrong in terms of rows, and names the likely cause. Simple cases come first,
// so begin with the first one that fails. If a call of the driver panics or hangs, its case fails and the others still run.
func RunDriver(t *testing.T, fresh func(t *testing.T) OpenDriver) {
	t.Helper()
	for _, c := range driverCases {
		t.Run(c.name, func(t *testing.T) {
			guard(t, "", func(guarded T) { runDriverCase(guarded, fresh(t), c.run) })
		})
	}
}

// runDriverCase must be called under [guard].
func runDriverCase(t T, open OpenDriver, run func(*driverSession)) {
	s := &driverSession{T: t, open: open}
	s.db = s.openHandle()
	run(s)
}

// A driverCase checks one part of the contract. Before each step, it says with [driverSession.suspect] what a failure would mean.
type driverCase struct {
	name string
	run  func(*driverSession)
}

var driverCases = []driverCase{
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
}
