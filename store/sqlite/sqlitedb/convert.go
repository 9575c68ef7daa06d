package sqlitedb

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/backend/firstformat"
	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/sqlite/internal/steps"
	lib "modernc.org/sqlite/lib"
)

// Some statements of release 72a88a7 also work on today's tables. So its files are converted only
// under an exclusive lock, which SQLite grants when no other connection has the file open. A row in
// the table of versions then keeps that release from opening the file again. No trigger
// can stop a process that has no connection meanwhile: it sets the same columns to the same values
// as today's code, and SQLite doesn't tell a trigger the text of its statement.

// firstIndexes are the indexes of the first format. Any other one on its tables is the user's.
var firstIndexes = []string{
	"owners_id", "outbox_pending", "receipts_effect", "sequences_name", "events_source", "events_type", "events_source_type",
	"events_stream_type", "events_stream_id", "claims_value", "observers_name", "observer_partitions_due",
}

// longestConversionPause spreads the attempts of processes that start together, so that one of them is alone.
const longestConversionPause = time.Second

var errOpenElsewhere = &store.UnusableError{Reason: "the file has the format of release 72a88a7, and can't be converted while another " +
	"connection has it open: stop the programs that use it, then run countersign migrate or call Migrate"}

// refuseFirstFormat returns a [*firstformat.UnconvertedError] if the tables are those of release 72a88a7.
func (s *Store) refuseFirstFormat(ctx context.Context, sess session) error {
	found, err := s.hasFirstFormat(ctx, sess)
	if err != nil || !found {
		return err
	}
	return &firstformat.UnconvertedError{Known: steps.Known()}
}

// hasFirstFormat looks at the tables, because both formats have the same version numbers. No column
// that a user has added changes the answer.
func (s *Store) hasFirstFormat(ctx context.Context, sess session) (found bool, err error) {
	const query = `SELECT 1 FROM sqlite_schema WHERE type = 'index' AND name = '{p}receipts_effect'
		AND EXISTS (SELECT 1 FROM pragma_table_info('{p}effect_receipts') WHERE name = 'first' AND NOT "notnull")`
	err = sess.query(ctx, steps.WithPrefix(query, s.options.Prefix), nil, func([]driver.Value) error {
		found = true
		return nil
	})
	return found, err
}

// convertFirstFormat converts the tables of release 72a88a7, if the file has them. Nobody else uses s yet.
func (s *Store) convertFirstFormat(ctx context.Context) error {
	started := time.Now()
	isOld := false
	for pause := busyStep; ; pause = min(2*pause, longestConversionPause) {
		err := s.tryConversion(ctx)
		isLate := time.Since(started) >= s.options.BusyTimeout
		switch {
		case errors.Is(err, errOpenElsewhere) && !isLate:
			isOld = true
		case code(err) == lib.SQLITE_BUSY && (isOld || !isLate):
			// An old file that can't even be read is being converted by another process. Only ctx limits that wait.
		default:
			return wrap(err, s.options.BusyTimeout)
		}
		select {
		case <-ctx.Done():
			return &store.NotTakenError{Err: countersign.ContextError(ctx)}
		case <-timer.After(rand.N(pause)):
		}
	}
}

// tryConversion converts the file in one transaction, unless there is nothing to convert.
func (s *Store) tryConversion(ctx context.Context) error {
	if _, err := s.writer.session(ctx); err != nil {
		return err
	}
	sess := writerSession{s.writer}
	found, err := s.hasFirstFormat(ctx, sess)
	if err != nil || !found {
		return err
	}
	// From here on, this connection keeps others from converting. Closing it also rolls back, and ends the pragmas.
	defer s.writer.drop()
	s.closeIdleConnections(ctx)
	for _, statement := range []string{
		"PRAGMA busy_timeout = 0", // processes that waited with open connections would block each other
		"PRAGMA locking_mode = EXCLUSIVE",
		// The user's foreign keys and views must not follow a renamed table, and no deletion may cascade.
		"PRAGMA foreign_keys = OFF",
		"PRAGMA legacy_alter_table = ON",
	} {
		if err := setPragma(ctx, sess, statement); err != nil {
			return err
		}
	}
	err = sess.exec(ctx, "BEGIN EXCLUSIVE", nil)
	if code(err) == lib.SQLITE_BUSY {
		return errOpenElsewhere
	}
	if err != nil {
		return err
	}
	found, err = s.hasFirstFormat(ctx, sess) // without WAL mode, nothing was locked so far
	if err != nil || !found {
		return err
	}
	if err := s.refuseAddedColumns(ctx, sess); err != nil {
		return err
	}
	statements, err := s.conversionStatements(ctx, sess)
	if err != nil {
		return err
	}
	for _, statement := range statements {
		if err := s.writer.raw(func() error { return execScript(ctx, s.writer.s.conn, statement) }); err != nil {
			return fmt.Errorf("converting the tables of release 72a88a7: %w", err)
		}
	}
	return sess.exec(ctx, "COMMIT", nil)
}

// closeIdleConnections closes those of a user's pool, because each has a shared lock on the file.
func (s *Store) closeIdleConnections(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.options.BusyTimeout)
	defer cancel()
	for range s.db.Stats().Idle {
		conn, err := s.db.Conn(ctx)
		if err != nil {
			return // the exclusive lock tells whether any are left
		}
		_ = conn.Raw(func(any) error { return driver.ErrBadConn }) // tells the pool to discard it
		_ = conn.Close()
	}
}

func firstDialect(prefix string) firstformat.Dialect {
	return firstformat.Dialect{
		Qualifier: prefix, EventType: "type", EventTags: "tags", ClaimValue: "value_key", Occurrence: "occurrence", PartitionNext: "next",
	}
}

// refuseAddedColumns returns a [*store.UnusableError] if the old tables have columns of the user's.
func (s *Store) refuseAddedColumns(ctx context.Context, sess session) error {
	const query = `SELECT name FROM pragma_table_xinfo(?, 'main')` // table_info omits generated columns
	prefix := s.options.Prefix
	known := firstDialect(prefix).Columns("schema")
	var added []string
	for _, table := range append(firstformat.Tables(), "schema") {
		err := sess.query(ctx, query, []any{prefix + table}, func(row []driver.Value) error {
			column := fmt.Sprintf("%s.%s", table, row[0])
			if !slices.Contains(known, column) {
				added = append(added, "column "+prefix+column)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return firstformat.RefuseAdditions(added)
}

// conversionStatements returns the scripts that replace the old tables.
func (s *Store) conversionStatements(ctx context.Context, sess session) ([]string, error) {
	prefix := s.options.Prefix
	all, err := steps.All(prefix)
	if err != nil {
		return nil, err
	}
	before := []string{"DROP TABLE " + prefix + "schema"}
	for _, index := range firstIndexes {
		before = append(before, "DROP INDEX IF EXISTS "+prefix+index)
	}
	var after []string
	for _, table := range firstformat.Tables() {
		renamed := prefix + firstformat.Renamed + table
		before = append(before, "ALTER TABLE "+prefix+table+" RENAME TO "+renamed)
		after = append(after, "DROP TABLE "+renamed)
		// The user's indexes and triggers go with the old table, and are made again.
		const attached = `SELECT name, sql FROM sqlite_schema WHERE lower(tbl_name) = ? AND type IN ('index', 'trigger') AND sql IS NOT NULL`
		err := sess.query(ctx, attached, []any{prefix + table}, func(row []driver.Value) error {
			name, hasPrefix := strings.CutPrefix(fmt.Sprint(row[0]), prefix)
			if !hasPrefix || !slices.Contains(firstIndexes, name) {
				after = append(after, fmt.Sprint(row[1]))
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	now := s.options.Clock.Now().UnixMicro()
	for _, step := range all[1:] {
		after = append(after, stepsql.ForOldSQLite(step.SQL))
	}
	after = append(after, fmt.Sprintf("INSERT INTO %sschema (version, oldest_library, applied_at) VALUES (%d, %[2]d, %d)",
		prefix, firstformat.LockoutVersion, now))
	return slices.Concat(before, []string{stepsql.ForOldSQLite(all[0].SQL), firstDialect(prefix).CopyScript(now)}, after), nil
}
