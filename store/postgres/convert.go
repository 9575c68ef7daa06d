package postgres

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/backend/firstformat"
	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/store"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// refuseFirstFormat returns a [*firstformat.UnconvertedError] if the tables are those of release 72a88a7.
func (s *Store) refuseFirstFormat(ctx context.Context, conn *pgxpool.Conn) error {
	found, err := s.hasFirstFormat(ctx, conn)
	if err != nil || !found {
		return err
	}
	return &firstformat.UnconvertedError{Known: len(oldestLibrary)}
}

func (s *Store) hasFirstFormat(ctx context.Context, conn *pgxpool.Conn) (found bool, err error) {
	err = conn.QueryRow(ctx, firstFormatQuery, s.options.Schema).Scan(&found)
	return found, err
}

// convertFirstFormat converts the tables of release 72a88a7 in one transaction, if the schema has
// them. That takes longer with more rows, so only ctx limits it, and the wait for another process
// that converts.
func (s *Store) convertFirstFormat(ctx context.Context) error {
	brief, cancel := s.bounded(ctx)
	defer cancel()
	conn, err := s.acquireFirst(brief)
	if err != nil {
		return err
	}
	defer s.release(conn)
	found, err := s.hasFirstFormat(brief, conn)
	if err != nil || !found {
		return s.migrateError(ctx, err)
	}
	started := time.Now()
	for {
		err := s.tryConversion(ctx, conn)
		if err == nil {
			return nil
		}
		rollback(conn.Conn())
		if !isConflict(err) && !isLockTimeout(err) || time.Since(started) >= s.options.BusyTimeout || ctx.Err() != nil {
			return s.conversionError(ctx, err)
		}
		time.Sleep(rand.N(10 * time.Millisecond))
	}
}

// conversionError names the user's objects that are in the way. The server has them only in the detail.
func (s *Store) conversionError(ctx context.Context, err error) error {
	if refusal, ok := errors.AsType[*store.UnusableError](err); ok {
		return refusal
	}
	const dependentObjects = "2BP01"
	if e := serverError(err); e != nil && e.Code == dependentObjects {
		return &store.UnusableError{Reason: "to convert the tables of release 72a88a7, drop what depends on them (" + e.Detail + ")", Err: err}
	}
	return s.migrateError(ctx, fmt.Errorf("converting the tables of release 72a88a7 (countersign migrate does that as their owner): %w", err))
}

func (s *Store) tryConversion(ctx context.Context, conn *pgxpool.Conn) error {
	if err := script(ctx, conn, beginConversion+"SELECT "+flushAtCommit+";\n"+migrationLock(s.options.Schema)); err != nil {
		return err
	}
	found, err := s.hasFirstFormat(ctx, conn) // another process may have had the lock before
	if err != nil {
		return err
	}
	if found {
		if err := s.replaceFirstTables(ctx, conn); err != nil {
			return err
		}
	}
	return script(ctx, conn, "COMMIT")
}

// conversionAttempts is how often a conversion can wait for a lock within the busy timeout. Whoever uses a table that it waits for waits
// behind it. So it must give up, and let them go on, before their own timeout ends.
const conversionAttempts = 4

func (s *Store) replaceFirstTables(ctx context.Context, conn *pgxpool.Conn) error {
	schema := s.options.Schema
	tables := append(firstformat.Tables(), "schema_versions")
	list := func(prefix string) string { return inSchema(prefix+strings.Join(tables, ", "+prefix), schema) }
	lock := fmt.Sprintf("SET LOCAL lock_timeout = %d; LOCK TABLE %s", lockMilliseconds(s.options.BusyTimeout/conversionAttempts), list("{s}."))
	if err := script(ctx, conn, lock); err != nil {
		return err
	}
	if err := s.refuseAdditions(ctx, conn, tables); err != nil {
		return err
	}
	var existing []int64
	if err := conn.QueryRow(ctx, existingObjectsQuery, schema).Scan(&existing); err != nil {
		return err
	}
	reattach, err := generateStatements(ctx, conn, reattachQuery, schema, tables)
	if err != nil {
		return err
	}
	rename, err := generateStatements(ctx, conn, renameQuery, schema, tables, firstformat.Renamed)
	if err != nil {
		return err
	}
	if err := script(ctx, conn, strings.Join(rename, ";\n")); err != nil {
		return err
	}
	if err := s.fillNewTables(ctx, conn); err != nil {
		return err
	}
	for _, statement := range reattach {
		if err := script(ctx, conn, statement); err != nil {
			return fmt.Errorf("your own object can't move to the new tables, drop it first (%.200s): %w", statement, err)
		}
	}
	finish, err := generateStatements(ctx, conn, privilegesQuery, schema, tables, firstformat.Renamed, existing)
	if err != nil {
		return err
	}
	finish = append(finish, "DROP TABLE "+list("{s}."+firstformat.Renamed), "ANALYZE "+list("{s}.")) //nolint:misspell // SQL
	return script(ctx, conn, strings.Join(finish, ";\n"))
}

func (s *Store) firstDialect() firstformat.Dialect {
	return firstformat.Dialect{
		Qualifier: inSchema("{s}.", s.options.Schema),
		EventType: "event_type", EventTags: convertTags, ClaimValue: "value", Occurrence: "occurrence_id", PartitionNext: "from_number",
	}
}

// refuseAdditions returns a [*store.UnusableError] if something of the user's would vanish with the old tables.
func (s *Store) refuseAdditions(ctx context.Context, conn *pgxpool.Conn, tables []string) error {
	columns := append(s.firstDialect().Columns("schema_versions"), "events.size")
	var additions []string
	if err := conn.QueryRow(ctx, additionsQuery, s.options.Schema, tables, columns).Scan(&additions); err != nil {
		return err
	}
	return firstformat.RefuseAdditions(additions)
}

// fillNewTables runs the steps of the schema, and copies the rows after the first one.
func (s *Store) fillNewTables(ctx context.Context, conn *pgxpool.Conn) error {
	steps, err := loadSteps(s.options.Schema)
	if err != nil {
		return err
	}
	var now time.Time
	if s.options.Clock != nil {
		now = s.options.Clock.Now()
	} else if err := conn.QueryRow(ctx, "SELECT clock_timestamp()").Scan(&now); err != nil {
		return err
	}
	dialect := s.firstDialect()
	scripts := []string{stepsql.WithoutCreateSchema(steps[0].SQL), dialect.CopyScript(now.UnixMicro()), inSchema(refuseFirstRelease, s.options.Schema)}
	for _, step := range steps[1:] {
		scripts = append(scripts, stepsql.WithEscapeStrings(step.SQL))
	}
	return script(ctx, conn, strings.Join(scripts, "\n"))
}

// generateStatements runs a query whose rows are statements, and returns them.
func generateStatements(ctx context.Context, conn *pgxpool.Conn, query string, args ...any) ([]string, error) {
	rows, err := conn.Query(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[string])
}
