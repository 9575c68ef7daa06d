package sqlitedb

import (
	"context"
	"database/sql/driver"
	"errors"
	"os"

	"github.com/countersign/countersign/store"
)

// files are those that a connection has open: the database, and the log beside it. After
// one was moved, removed or replaced, as by a restore, the connection still works on it,
// and what it commits is in no file that anybody will open.
type files struct {
	path          string // as the store was given it, or as SQLite knows it
	database, log os.FileInfo
}

// openFiles finds out the files of a connection. An empty path is SQLite's.
func openFiles(ctx context.Context, s session, path string) (*files, error) {
	f := &files{path: path}
	if path == "" {
		err := s.query(ctx, "PRAGMA database_list", nil, func(v []driver.Value) error {
			if name, _ := v[1].(string); name == "main" {
				f.path, _ = v[2].(string)
			}
			return nil
		})
		if err != nil || f.path == "" {
			return f, err
		}
	}
	var err error
	if f.database, err = os.Stat(f.path); err != nil {
		return f, errMoved(err)
	}
	return f, f.check()
}

// check reports whether the files are still under their names.
func (f *files) check() error {
	if f.path == "" {
		return nil
	}
	if info, err := os.Stat(f.path); err != nil || !os.SameFile(f.database, info) {
		return errMoved(err)
	}
	info, err := os.Stat(f.path + "-wal")
	switch {
	case f.log == nil && err == nil:
		f.log = info // there is none before the first write
	case f.log != nil && (err != nil || !os.SameFile(f.log, info)):
		return errMoved(err)
	}
	return nil
}

func errMoved(err error) error {
	return &store.UnavailableError{Reason: "the database file, or the log beside it, was moved, removed or replaced: open the store again", Err: errors.Join(errOtherFile, err)}
}

var errOtherFile = errors.New("sqlite: another file is under this name, or none")
