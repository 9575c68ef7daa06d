package sqlitedb

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"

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

// needsFullFsync says that fsync leaves the data in the drive's cache, unless SQLite has the setting fullfsync.
const needsFullFsync = runtime.GOOS == "darwin" || runtime.GOOS == "ios"

// checkFullFsync looks whether the connections of a caller's pool flush the drive's cache. If not, the
// store does it after the caller's commits. It can't turn the setting on for them: it sees them only
// inside of a transaction, where SQLite does not apply it.
func (s *Store) checkFullFsync(ctx context.Context, sess session) error {
	setting, err := pragma(ctx, sess, "fullfsync")
	if err != nil || setting == "1" {
		return err
	}
	files, err := openFiles(ctx, sess, "")
	if err != nil {
		return err
	}
	s.flushDir = filepath.Dir(files.path)
	slog.WarnContext(ctx, "countersign: your SQLite connections don't flush the drive's cache, so a power failure "+
		"during one of their checkpoints can damage the file. Set PRAGMA fullfsync = ON on each of them.")
	return nil
}

// flushDrive makes durable what a caller's connection has synced. On macOS, Sync uses F_FULLFSYNC, which
// flushes the cache of the whole drive. It opens the folder, because to close the database file would
// release SQLite's locks on it.
func (s *Store) flushDrive() error {
	if s == nil || s.flushDir == "" {
		return nil
	}
	dir, err := os.Open(s.flushDir)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
