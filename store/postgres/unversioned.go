package postgres

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/internal/migrate"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// A schema is unversioned if its table of versions exists and is empty, as after pg_dump --schema-only or a TRUNCATE of all tables.
// The steps can't run again. So a migration only records them, if the schema is what they would have made.

func (s *Store) hasVersionTable(ctx context.Context, conn *pgxpool.Conn) (exists bool, err error) {
	err = conn.QueryRow(ctx, "SELECT "+versionTableExists, s.options.Schema).Scan(&exists)
	return exists, err
}

// explainNoVersion returns why [New] refuses a schema in which it has found no version.
func (s *Store) explainNoVersion(ctx context.Context, conn *pgxpool.Conn, found *store.SchemaVersionError) error {
	exists, err := s.hasVersionTable(ctx, conn)
	if err != nil {
		return err
	}
	if !exists {
		return found
	}
	steps, err := loadSteps(s.options.Schema)
	if err != nil {
		return err
	}
	problem := s.checkUnversioned(ctx, conn, steps)
	if problem == nil {
		return fmt.Errorf("%w (%w)", found, stepsql.ErrUnversioned)
	}
	if now, err := s.schemaVersion(ctx, conn); err == nil && now.Found > 0 { // another process has migrated, and written the rows
		return found
	}
	return problem
}

// checkUnversioned returns a *store.UnusableError unless the schema has the tables, functions and triggers of the steps, and no rows.
// Like checkTables, it ignores what users have added.
func (s *Store) checkUnversioned(ctx context.Context, conn *pgxpool.Conn, steps []Migration) error {
	err := s.checkTables(ctx, conn, len(steps))
	if err == nil {
		err = s.checkRoutines(ctx, conn, steps)
	}
	if err == nil {
		err = s.checkEmpty(ctx, conn)
	}
	return migrate.Unversioned(s.options.Schema+".schema_versions", err)
}

func (s *Store) checkEmpty(ctx context.Context, conn *pgxpool.Conn) error {
	var queries []string
	for _, table := range engine.Tables() {
		queries = append(queries, fmt.Sprintf(`SELECT '%[1]s'::text WHERE EXISTS (SELECT FROM {s}."%[1]s")`, table.Name))
	}
	rows, _ := conn.Query(ctx, inSchema(strings.Join(queries, " UNION ALL "), s.options.Schema)) // CollectRows returns the error
	filled, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(filled) == 0 {
		return err
	}
	return &store.UnusableError{Reason: "other tables have rows (" + strings.Join(filled, ", ") + ")"}
}

// routinesQuery returns the name and the definition of each function and trigger, in the form of [routinesOf].
//
// A trigger may fire always or by default, because tools that empty tables disable and enable all triggers.
const routinesQuery = `WITH own AS (SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = $1::text)
SELECT 'function ' || proname::text, prosrc FROM pg_catalog.pg_proc WHERE pronamespace = (TABLE own)
UNION ALL
SELECT 'trigger ' || g.tgname::text || ' on ' || t.relname::text, pg_catalog.concat_ws(' ',
  CASE WHEN g.tgenabled NOT IN ('O', 'A') THEN 'DISABLED' END,
  CASE WHEN g.tgtype & 2 > 0 THEN 'BEFORE' ELSE 'AFTER' END,
  pg_catalog.concat_ws(' OR ',
    CASE WHEN g.tgtype & 4 > 0 THEN 'INSERT' END, CASE WHEN g.tgtype & 16 > 0 THEN 'UPDATE' END, CASE WHEN g.tgtype & 8 > 0 THEN 'DELETE' END),
  CASE WHEN g.tgtype & 1 > 0 THEN 'ROW' ELSE 'STATEMENT' END,
  CASE WHEN g.tgqual IS NOT NULL THEN 'WHEN' END,
  (SELECT proname::text FROM pg_catalog.pg_proc WHERE oid = g.tgfoid AND pronamespace = t.relnamespace))
FROM pg_catalog.pg_trigger g JOIN pg_catalog.pg_class t ON t.oid = g.tgrelid WHERE t.relnamespace = (TABLE own)`

func (s *Store) checkRoutines(ctx context.Context, conn *pgxpool.Conn, steps []Migration) error {
	found := map[string][]string{} // a function can be overloaded
	var name, definition string
	rows, _ := conn.Query(ctx, routinesQuery, s.options.Schema) // ForEachRow returns the error
	_, err := pgx.ForEachRow(rows, []any{&name, &definition}, func() error {
		found[name] = append(found[name], migrate.Compact(definition))
		return nil
	})
	if err != nil {
		return err
	}
	var problems []string
	wanted := routinesOf(steps)
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		if !slices.Contains(found[name], wanted[name]) {
			problems = append(problems, "the "+name+" is missing or was changed")
		}
	}
	return migrate.Mismatch(len(steps), problems)
}

var (
	createFunction = regexp.MustCompile(`(?ms)^CREATE (?:OR REPLACE )?FUNCTION "\w+"\.(\w+)\(.*?(?:^RETURN |AS \$\$(.*?)\$\$)`)
	createTrigger  = regexp.MustCompile(`(?ms)^CREATE (?:OR REPLACE )?TRIGGER (\w+) ([A-Z ]+) ON "\w+"\.(\w+) FOR EACH (\w+)\s+(WHEN)?.*?EXECUTE FUNCTION "\w+"\.(\w+)`)
)

// routinesOf returns the definitions of the functions and triggers that the steps leave behind, by their names.
//
// The server keeps only the parsed form of a trigger's condition and of a function with RETURN, and its versions print that
// differently. So the definitions leave these out.
func routinesOf(steps []Migration) map[string]string {
	routines := map[string]string{}
	for _, step := range steps {
		for _, m := range createFunction.FindAllStringSubmatch(step.SQL, -1) {
			name, body := m[1], m[2]
			routines["function "+name] = migrate.Compact(body)
		}
		for _, m := range createTrigger.FindAllStringSubmatch(step.SQL, -1) {
			name, events, table, level, when, function := m[1], m[2], m[3], m[4], m[5], m[6]
			routines["trigger "+name+" on "+table] = migrate.Compact(strings.Join([]string{events, level, when, function}, " "))
		}
	}
	return routines
}
