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
	brief, cancel := s.withAnswerLimit(ctx)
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

// The statements of the conversion. $1 is the schema, $2 the names of the old tables, and $3 the prefix that they get.

// firstFormatQuery looks at a column, because both formats have the same version numbers.
const firstFormatQuery = `SELECT EXISTS (
	SELECT 1 FROM pg_catalog.pg_class c
	JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
	JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid
	WHERE n.nspname = $1::text AND c.relname = 'observer_partitions' AND a.attname = 'from_number')`

// beginConversion lifts the limits that are meant for requests. The server ends the transaction of a
// client that has vanished. With this search path, the catalogue's functions print names with their
// schemas. Without row security, a policy that would hide rows from the copy is an error.
const beginConversion = `BEGIN ISOLATION LEVEL READ COMMITTED;
SET LOCAL statement_timeout = 0;
SET LOCAL lock_timeout = 0;
SET LOCAL idle_in_transaction_session_timeout = '1min';
SET LOCAL search_path = pg_catalog;
SET LOCAL row_security = off;
SET LOCAL jit = off;
`

const (
	convertedSchema = `(SELECT oid FROM pg_namespace WHERE nspname = $1::text)`
	withFirstTables = `WITH tables AS (SELECT oid, relname FROM pg_class WHERE relnamespace = ` + convertedSchema + ` AND relname = ANY ($2::text[])) `
)

const existingObjectsQuery = `SELECT ARRAY(
	SELECT oid::bigint FROM pg_class WHERE relnamespace = ` + convertedSchema + `
	UNION ALL SELECT oid::bigint FROM pg_proc WHERE pronamespace = ` + convertedSchema + `)`

// additionsQuery describes what the user has added to the old tables, and reattachQuery doesn't
// move. Here, $3 has the columns of the first format.
const additionsQuery = withFirstTables + `SELECT ARRAY(SELECT format('%s on %s', addition, relation::regclass) FROM (
	SELECT attrelid, format('column %I', attname) FROM pg_attribute JOIN tables ON tables.oid = attrelid
	WHERE attnum > 0 AND NOT attisdropped AND relname || '.' || attname <> ALL ($3::text[])
	UNION ALL
	SELECT conrelid, format('constraint %I', conname) FROM pg_constraint
	WHERE contype IN ('c', 'f', 'p', 'u', 'x') AND confrelid NOT IN (SELECT oid FROM tables)
		AND conname NOT IN (
			'owners_key', 'owners_id', 'owners_mode', 'owners_position', 'owners_fence', 'history_position', 'snapshots_owner',
			'inbox_id', 'outbox_effect', 'receipts_id', 'receipts_effect', 'event_stores_id', 'event_stores_revision', 'definitions_key',
			'sequences_key', 'sequences_name', 'events_positive', 'events_number', 'event_tags_key', 'claims_source', 'claims_value',
			'effect_receipts_key', 'observers_key', 'observers_name', 'observer_partitions_source', 'schema_versions_pkey')
	UNION ALL
	SELECT polrelid, format('policy %I', polname) FROM pg_policy
	UNION ALL
	SELECT oid, 'row level security' FROM pg_class WHERE relrowsecurity
	UNION ALL
	SELECT prrelid, format('publication %I', pubname) FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid
	UNION ALL
	SELECT oid, 'replica identity' FROM pg_class WHERE relreplident <> 'd'
	UNION ALL
	SELECT ev_class, format('rule %I', rulename) FROM pg_rewrite
	UNION ALL
	SELECT attrelid, format('privileges for column %I', attname) FROM pg_attribute WHERE cardinality(attacl) > 0 AND NOT attisdropped
) found (relation, addition) WHERE relation IN (SELECT oid FROM tables) ORDER BY 1)`

// renameQuery generates the statements that free the names of the old tables and their indexes.
const renameQuery = withFirstTables + `
SELECT format('ALTER TABLE %s RENAME TO %I', oid::regclass, $3::text || relname) FROM tables
UNION ALL
SELECT format('ALTER INDEX %s RENAME TO %I', indexrelid::regclass, $3::text || indexrelid) FROM pg_index WHERE indrelid IN (SELECT oid FROM tables)`

// reattachQuery generates the statements that move the user's indexes, foreign keys, views and
// triggers to the new tables. It must run while the old tables have their names.
const reattachQuery = withFirstTables + `SELECT statement FROM (
	SELECT 1, pg_get_indexdef(i.indexrelid) FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
	WHERE i.indrelid IN (SELECT oid FROM tables)
		AND c.relname NOT IN ('outbox_pending', 'events_source', 'events_type', 'events_stream')
		AND NOT EXISTS (SELECT 1 FROM pg_constraint WHERE conindid = i.indexrelid AND contype <> 'f')
	UNION
	SELECT 2, format('ALTER TABLE %s DROP CONSTRAINT IF EXISTS %I, ADD CONSTRAINT %I %s', conrelid::regclass, conname, conname, pg_get_constraintdef(oid))
	FROM pg_constraint WHERE confrelid IN (SELECT oid FROM tables) AND conparentid = 0
	UNION
	SELECT 3, format('CREATE OR REPLACE VIEW %s %s AS %s', v.oid::regclass, 'WITH (' || array_to_string(v.reloptions, ', ') || ')', pg_get_viewdef(v.oid))
	FROM pg_depend d JOIN pg_rewrite r ON r.oid = d.objid JOIN pg_class v ON v.oid = r.ev_class
	WHERE d.classid = 'pg_rewrite'::regclass AND d.refobjid IN (SELECT oid FROM tables) AND v.relkind = 'v'
	UNION
	SELECT 4, pg_get_triggerdef(oid) || format('; ALTER TABLE %s %s TRIGGER %I', tgrelid::regclass,
		CASE tgenabled WHEN 'D' THEN 'DISABLE' WHEN 'R' THEN 'ENABLE REPLICA' WHEN 'A' THEN 'ENABLE ALWAYS' ELSE 'ENABLE' END, tgname)
	FROM pg_trigger WHERE tgrelid IN (SELECT oid FROM tables) AND NOT tgisinternal
) generated (stage, statement) ORDER BY stage`

// privilegesQuery generates the statements that give new objects, which are those not in $4, the
// owner of the old tables. A table keeps its privileges. One that the first format lacks gets those
// that a role had on all tables with data.
const privilegesQuery = `WITH renamed AS (
	SELECT name, c.relowner, c.relacl FROM unnest($2::text[]) name
	JOIN pg_class c ON c.relnamespace = ` + convertedSchema + ` AND c.relname = $3::text || name
), created AS (
	SELECT oid, relname FROM pg_class WHERE relnamespace = ` + convertedSchema + ` AND relkind IN ('r', 'v') AND oid::bigint <> ALL ($4::bigint[])
), granted AS (
	SELECT name, grantee, privilege_type, is_grantable FROM renamed, aclexplode(relacl) WHERE grantee <> relowner
), everywhere AS (
	SELECT grantee, privilege_type FROM granted WHERE name <> 'schema_versions'
	GROUP BY grantee, privilege_type HAVING count(DISTINCT name) = cardinality($2::text[]) - 1
)
SELECT format('ALTER TABLE %s OWNER TO %s', created.oid::regclass, relowner::regrole) FROM created, renamed WHERE name = 'owners'
UNION ALL
SELECT format('ALTER FUNCTION %s OWNER TO %s', p.oid::regprocedure, relowner::regrole) FROM pg_proc p, renamed
WHERE name = 'owners' AND p.pronamespace = ` + convertedSchema + ` AND p.oid::bigint <> ALL ($4::bigint[])
UNION ALL
SELECT format('GRANT %s ON %s TO %s %s', privilege_type, oid::regclass,
	CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END)
FROM (
	SELECT oid, grantee, privilege_type, is_grantable FROM created JOIN granted ON name = relname
	UNION ALL
	SELECT oid, grantee, privilege_type, false FROM created, everywhere WHERE relname <> ALL ($2::text[])
) grants`

// convertTags joins the keys of an event's tags with NUL. In the first format, each key follows its
// length in decimal digits and a colon.
const convertTags = `CASE WHEN tags <> '' THEN (
	WITH RECURSIVE parsed (rest, keys) AS (
		SELECT tags, ''::bytea
		UNION ALL
		SELECT substr(rest, colon + width + 1), keys || decode('00', 'hex') || substr(rest, colon + 1, width)
		FROM parsed,
			LATERAL (SELECT position(':'::bytea IN rest) AS colon) c,
			LATERAL (SELECT encode(substr(rest, 1, colon - 1), 'escape')::integer AS width) w
		WHERE rest <> ''
	) SELECT substr(keys, 2) FROM parsed WHERE rest = ''
) END`

// refuseFirstRelease stops the three writes of release 72a88a7 that would work on today's tables. Its
// other transactions name a column or a constraint that is gone. A running process never reads the
// schema's version again, and only the text of a statement tells its release.
const refuseFirstRelease = `
CREATE FUNCTION {s}.refuse_first_release() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
	RAISE feature_not_supported USING MESSAGE = 'the tables were converted, and release 72a88a7 can''t write to them';
END $$;

CREATE TRIGGER refuse_first_release BEFORE UPDATE ON {s}.observers
WHEN (strpos(current_query(), 'UPDATE {s}.observers SET next = ') > 0)
EXECUTE FUNCTION {s}.refuse_first_release();

CREATE TRIGGER refuse_first_release BEFORE DELETE ON {s}.sequences
WHEN (strpos(current_query(), 'WITH q AS (DELETE FROM {s}.sequences WHERE event_store = ') > 0)
EXECUTE FUNCTION {s}.refuse_first_release();

CREATE TRIGGER refuse_first_release BEFORE DELETE ON {s}.claims
WHEN (strpos(current_query(), 'WITH d AS (DELETE FROM {s}.claims WHERE ctid = ') > 0)
EXECUTE FUNCTION {s}.refuse_first_release();
`
