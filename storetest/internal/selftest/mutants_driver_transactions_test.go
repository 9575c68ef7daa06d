package selftest

import (
	"context"
	"slices"
	"testing"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/drivers"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// The cases of RunDriver that many mutants name.
const (
	inLocks        = "locked_rows_are_changed_one_after_another"
	inReservations = "reserved_names_are_held_one_after_another"
	inReleases     = "locks_end_with_the_transaction"
	inSnapshots    = "reads_are_as_new_as_the_lock"
	inCommitsSeen  = "only_commits_are_seen"
	inSkips        = "skipped_rows_are_not_found"
	inBriefReads   = "brief_reads_give_up"
	inInsertRaces  = "one_of_many_inserts_a_new_row"
	inDeadlocks    = "body_runs_again_after_a_deadlock"
	inIgnoredError = "ignored_error_splits_no_transaction"
)

func onServer(f serverFault) func() drivers.OpenDriver {
	return func() drivers.OpenDriver {
		server := newRowServer(f)
		return func(context.Context) (driver.Driver, error) { return &serverHandle{rowServer: server}, nil }
	}
}

var serverMutants = []driverMutant{
	{"runs at REPEATABLE READ", inSnapshots, "isolation level", onServer(keepsFirstSnapshot)},
	{"keeps its snapshot after Reserve", inSnapshots, "isolation level", onServer(keepsSnapshotAfterReserve)},
	{"reads before a lock of the same call", inSnapshots, "take all locks of a call first", onServer(readsCallInOrder)},
	{"has the time of BEGIN", inSnapshots, "time at which the transaction began", onServer(stopsClockAtBegin)},
	{"runs at READ UNCOMMITTED", inCommitsSeen, "READ UNCOMMITTED", onServer(readsUncommittedRows)},
	{"lets reads wait for writers", inCommitsSeen, "waits for an open transaction", onServer(readsWaitForWriters)},
	{"has indexes that lag", inCommitsSeen, "stale", onServer(readsLastButOneCommit)},

	{"does not lock rows", inLocks, "Query.Lock does not lock", onServer(locksNothing)},
	{"locks within its process", inLocks, "within one process", onServer(locksInProcess)},
	{"locks only the first row", inLocks, "every row that it finds", onServer(locksFirstRowOnly)},
	{"locks only the entry of an index", inLocks, "through an index", onServer(locksIndexEntryOnly)},
	{"does not lock with Skip", inLocks, "with Skip", onServer(locksNothingWithSkip)},
	{"lets others change a locked row", inLocks, "advisory", onServer(locksAreAdvisory)},
	{"unlocks when it writes", inLocks, "released before the transaction ends", onServer(unlocksAtWrite)},
	{"unlocks just before the commit", inLocks, "before its commit", onServer(unlocksBeforeCommit)},
	{"reads a row before it waits for its lock", inLocks, "not again after the wait", onServer(readsBeforeLock)},
	{"skips without Skip", inLocks, "must not leave it out", onServer(lockLeavesRowsOut)},

	{"does not reserve names", inReservations, "Reserve does not wait", onServer(reservesNothing)},
	{"reserves within its process", inReservations, "within one process", onServer(reservesInProcess)},
	{"holds one name at a time", inReservations, "by the next Reserve", onServer(reservesOneName)},
	{"refuses long names", inReservations, "hash them", onServer(reservesShortNames)},
	{"waits for its own name", inReleases, "reserved itself", onServer(reservesOnlyOnce)},
	{"keeps names after a commit", inReleases, "not released after a commit", onServer(keepsNamesAfterCommit)},
	{"keeps names after a rollback", inReleases, "not released after an error of the body", onServer(keepsNamesAfterRollback)},

	{"finds locked rows that it should skip", inSkips, "one of their changes is lost", onServer(skipFindsLockedRows)},
	{"takes Skip for NOWAIT", inSkips, "NOWAIT", onServer(skipFailsAtLockedRows)},
	{"counts skipped rows for the limit", inSkips, "not the row that nobody has locked", onServer(skipCountsLockedRows)},
	{"skips its own locks", inSkips, "its own transaction", onServer(skipLeavesOwnRowsOut)},
	{ignoresBrief, inBriefReads, "have each waited", onServer(briefWaits)},
	{"takes Brief for Skip", inBriefReads, "has left out the row", onServer(briefLeavesRowsOut)},
	{"stays brief", inBriefReads, "shortened the lock timeout", onServer(briefStaysSet)},

	{"gives up after a deadlock", inDeadlocks, "after a deadlock in Read", onServer(givesUpAfterDeadlock)},
	{"gives up after a deadlock of names", inDeadlocks, "after a deadlock in Reserve", onServer(givesUpAfterDeadlockOfNames)},
	{"commits statements after a deadlock", inDeadlocks, "commit by themselves", onServer(goesOnAfterDeadlock)},
	{"keeps the writes of the last run", inDeadlocks, "forget its buffered writes", onServer(keepsWritesOfLastRun)},
	{"fails a put that meets another one", "writes_of_one_row_are_all_kept", "Put looks for the row", onServer(putFailsAfterWait)},
	{"updates by writing the whole row", "writes_of_one_row_are_all_kept", "writes all of it back", onServer(updatesWholeRows)},
	{"gives up after a duplicate", inInsertRaces, "run the body again", onServer(givesUpAfterDuplicate)},
	{"looks for a conflict in the body's error", inInsertRaces, "whatever the body has returned", onServer(trustsErrorOfBody)},
	{"commits statements after a duplicate", inIgnoredError, "commit by themselves", onServer(goesOnAfterDuplicate)},
	{"takes a rollback for a commit", inIgnoredError, "a write is lost", onServer(commitsNothingAfterFailure)},
}

// So the mutants of this server are found for their faults. It also shows that the cases accept a driver whose waits block.
func TestSoundRowServerPassesTheCasesOfTransactions(t *testing.T) {
	first := slices.IndexFunc(drivers.Cases, func(c drivers.Case) bool { return c.Name == "error_of_the_body_writes_nothing" })
	for _, c := range drivers.Cases[first:] {
		t.Run(c.Name, func(t *testing.T) {
			t.Parallel()
			if v := driverCaseOn(c.Name, onServer(isSoundServer)).Try(t.Context(), suite.Harness{}); v.Failed() {
				t.Errorf("%v", v.Failures)
			}
		})
	}
}
