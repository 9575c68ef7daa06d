package sqlitedb

import (
	"context"
	sqldriver "database/sql/driver"
	"fmt"
	"strings"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	lib "modernc.org/sqlite/lib"
)

var _ driver.IntegrityChecker = database{}

// CheckIntegrity implements [driver.IntegrityChecker] with SQLite's own check.
//
// It reads the whole file. So it does not use [Store.read], for whose short transactions the writer waits before it restarts the log.
func (d database) CheckIntegrity(ctx context.Context) (problems []string, err error) {
	if err := d.s.ready(ctx); err != nil {
		return nil, err
	}
	r, err := d.s.reader(ctx)
	if err != nil {
		return nil, d.s.closedOr(err)
	}
	defer r.drop()
	err = r.raw(func() error {
		problems, err = checkIntegrity(ctx, r.s, "")
		if code(err) != lib.SQLITE_ERROR {
			return err
		}
		// A table of the user's needs a collation, a function or a module that this connection lacks.
		for _, table := range engine.Tables() {
			found, err := checkIntegrity(ctx, r.s, "('"+d.s.options.Prefix+table.Name+"')") // the prefix was checked
			if err != nil {
				return err
			}
			problems = append(problems, found...)
		}
		return nil
	})
	return problems, d.s.closedOr(wrap(err, 0))
}

// checkIntegrity runs the pragma with an argument in brackets, or with none.
func checkIntegrity(ctx context.Context, s session, argument string) (problems []string, err error) {
	err = s.query(ctx, "PRAGMA main.integrity_check"+argument, nil, func(row []sqldriver.Value) error {
		for line := range strings.SplitSeq(fmt.Sprintf("%s", row[0]), "\n") {
			if line != "ok" && line != "*** in database main ***" {
				problems = append(problems, line)
			}
		}
		return nil
	})
	if code(err) == lib.SQLITE_CORRUPT || code(err) == lib.SQLITE_NOTADB { // the damage has stopped the check
		return append(problems, err.Error()), nil
	}
	return problems, orContextError(ctx, err)
}
