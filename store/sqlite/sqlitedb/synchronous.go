package sqlitedb

import (
	"context"

	"github.com/countersign/countersign/store"
)

// unsyncedLevels are the values of PRAGMA synchronous with which a commit in WAL mode does not wait for the disk.
var unsyncedLevels = map[string]string{"0": "OFF", "1": "NORMAL"}

// checkSynchronous refuses a connection of the user's whose commits a power failure could lose. The store can't change
// the setting for the user's transactions, because SQLite does not allow that inside of one.
//
// The connection must have read the file. Only then has it got its driver's default for WAL mode.
func checkSynchronous(ctx context.Context, sess session) error {
	level, err := pragma(ctx, sess, "synchronous")
	name, isUnsynced := unsyncedLevels[level]
	if err != nil || !isUnsynced {
		return err
	}
	return &store.UnusableError{Reason: "your connections have synchronous = " + name +
		", so a power failure could lose commits that were acknowledged: open your handle with" +
		" _pragma=synchronous(FULL), or with _synchronous=FULL for mattn's driver"}
}
