package sqlitedb

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
)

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
