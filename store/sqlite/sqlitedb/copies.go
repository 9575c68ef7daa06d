package sqlitedb

import (
	"context"
	"database/sql"
	"path/filepath"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/store"
)

// Each SQLite driver that is not built on modernc's package lib is another copy of SQLite. Two copies in one process
// must not share a file. Their POSIX locks all belong to the process, so neither waits for the other, and whichever
// closes a descriptor drops the locks of both.
//
// modernc's OFD locks don't help: they cover only the database file. In WAL mode, writers exclude each other with locks
// on the -shm file, and those stay POSIX locks.
//
// So Open looks at the descriptors of the process, before it touches the file. Even a refused attempt to open the file
// would drop the other copy's locks.

// openBy says who else in this process has a database open.
type openBy int

const (
	byNoOtherCopy openBy = iota // or the system does not tell
	byOtherCopy
	byUnknown // another copy that is not in WAL mode, or our own copy in the middle of opening it
)

// How long a descriptor may stay unknown to our copy of SQLite.
const (
	unknownChecks = 20
	unknownPause  = 50 * time.Millisecond
)

func errOtherCopy() error {
	return &countersign.MalformedError{
		Field: "SQLite file",
		Reason: "is open through another SQLite driver in this process, and two copies of SQLite lose each other's commits: " +
			"instead of Open, pass your *sql.DB to Migrate and New",
	}
}

// checkOtherCopies refuses a file that another copy of SQLite in this process has open. db must have no connection yet.
// The result is nil unless such a copy may come later.
func checkOtherCopies(ctx context.Context, db *sql.DB, path string) (*copyWatch, error) {
	if from := packageOf(db.Driver()); from != moderncPackage && from != glebarezPackage {
		return nil, nil // its descriptors would all look like those of another copy
	}
	hasOtherDrivers := len(otherDrivers()) > 0
	for checks := 1; ; checks++ {
		switch by := findOtherCopy(resolved(path)); {
		case by == byOtherCopy:
			return nil, errOtherCopy()
		case !hasOtherDrivers:
			return nil, nil
		case by == byNoOtherCopy:
			return &copyWatch{path: path}, nil
		case checks == unknownChecks:
			return nil, errOtherCopy()
		}
		if runner.Sleep(ctx, unknownPause) != nil {
			return nil, store.CheckContext(ctx)
		}
	}
}

// resolved returns the path under which SQLite and the system know a file.
func resolved(path string) string {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	return path
}

// A copyWatch notices another copy of SQLite that opens a store's file after the store. A *sql.DB connects at its first
// use, so that is a common order. Only the holder of the writer may use it. A nil *copyWatch notices nothing.
type copyWatch struct {
	path   string
	nextAt time.Time // of the next look
}

// pausePerLook is how many times the duration of a look passes before the next one. A look takes longer with each
// descriptor of the process, so this limits what the watch costs a busy writer to about 2 %.
const pausePerLook = 50

// check is called before each transaction that writes, while the store has the file open.
func (w *copyWatch) check() error {
	if w == nil || time.Now().Before(w.nextAt) {
		return nil
	}
	began := time.Now()
	if hasSeveralCopies(resolved(w.path)) {
		return errOtherCopy()
	}
	w.nextAt = time.Now().Add(pausePerLook * time.Since(began))
	return nil
}
