package sqlitedb

import (
	"context"
	"database/sql/driver"
	"fmt"
	"strings"

	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/store/internal/migrate"
	"github.com/countersign/countersign/store/sqlite/internal/steps"
	lib "modernc.org/sqlite/lib"
)

// A file is unversioned if its table of versions exists and is empty, as after .schema, a DELETE from every table, or a half-applied
// script. A migration runs all steps again, which keep what exists: see [stepsql.KeepExisting].

// checkKeptTriggers returns a *store.UnusableError if the steps would keep a trigger that is not theirs.
func (s *Store) checkKeptTriggers(ctx context.Context, sess session) error {
	all, err := steps.All(s.options.Prefix)
	if err != nil {
		return err
	}
	var script strings.Builder
	for _, step := range all {
		script.WriteString(step.SQL)
	}
	compact := func(sql string) string { return migrate.Compact(stepsql.ForOldSQLite(sql)) }
	own := compact(script.String())
	var problems []string
	err = sess.query(ctx, "SELECT name, sql FROM sqlite_schema WHERE type = 'trigger' ORDER BY name", nil, func(row []driver.Value) error {
		name, sql := fmt.Sprintf("%s", row[0]), fmt.Sprintf("%s", row[1])
		if strings.Contains(own, "CREATE TRIGGER "+name+" ") && !strings.Contains(own, compact(sql)) {
			problems = append(problems, "the trigger "+name+" was changed")
		}
		return nil
	})
	if err != nil {
		return err
	}
	return migrate.Mismatch(len(all), problems)
}

// explainUnversioned adds the empty table and the remedy to an error that the schema of an unversioned file has caused.
func (s *Store) explainUnversioned(err error) error {
	if code(err) == lib.SQLITE_ERROR || code(err) == lib.SQLITE_CONSTRAINT {
		err = wrap(err, 0)
	} else if code(err) != 0 {
		return err
	}
	return migrate.Unversioned(s.options.Prefix+"schema", err)
}
