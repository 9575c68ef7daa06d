package stepsql

import (
	"fmt"
	"strings"
)

// A fence keeps a process of the seventh format that is still running from writing to a store of the eighth. Only a
// store that is migrated from a release gets one, so it is no part of a step's file. Both fences are triggers, because
// the users' grants, views and queries depend on the names of the tables. byhand.go is for those who run the steps.

// FencedStep is the step that begins the eighth format.
const FencedStep = 18

// NeedsFence reports whether a schema of this version can be in use by a release that [FencedStep] shuts out. Each
// such release has at least two steps.
func NeedsFence(version int) bool { return version >= 2 && version < FencedStep }

// fencedTables are the tables that both formats have, except for new_jobs, to which users write.
const fencedTables = `acts answers checkpoint_pages checkpoints claims closed_owners data_subjects dead_letter_parts
	dead_letters definitions effect_receipts event_stores event_tags events evidence failed_attempts history inbox
	latest_values limit_keys limited_triggers limits observer_partitions observer_skips observers occurrence_ids
	occurrences outbox owners paged_checkpoints parked_effects queue_triggers queues receipts refused_deliveries
	schedules sequences snapshots store subject_keys triggers unique_keys`

// postgresRefusal recognises the writes of those releases by their text: each has a list whose first column is c0.
// Package pgsql has other names for those columns, and other SQL passes too.
const postgresRefusal = `CREATE FUNCTION "%s".fence() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  IF pg_catalog.strpos(pg_catalog.current_query(), ' c0') > 0
    AND pg_catalog.current_query() ~ '(::bigint|::text|::bytea|[)]) c0[ ,)]' THEN
    RAISE 'countersign: this store was migrated, so releases up to 0.13 can''t write to it';
  END IF;
  RETURN NULL;
END $$;
`

const postgresTrigger = `CREATE TRIGGER fence BEFORE %s ON "%s".%s FOR EACH STATEMENT EXECUTE FUNCTION "%[2]s".fence();
`

// WithPostgresFence returns [FencedStep] with the fence. Call [WithLocksFirst] afterwards.
func WithPostgresFence(step, schema string) string {
	migrationLock, changes, _ := strings.Cut(step, "\n")
	var fence strings.Builder
	fmt.Fprintf(&fence, postgresRefusal, schema)
	for table := range strings.FieldsSeq(fencedTables) { // those releases update with INSERT … ON CONFLICT
		fmt.Fprintf(&fence, postgresTrigger, "INSERT OR DELETE", schema, table)
	}
	fmt.Fprintf(&fence, postgresTrigger, "UPDATE OR DELETE", schema, "new_jobs")
	return migrationLock + "\n" + fence.String() + changes
}

// On SQLite, a trigger can't see its statement. So the library opens the fence for its writes, and closes it before
// anybody can commit. Only one transaction writes at a time. Without its row, the fence is lifted.
const sqliteFenceTable = `CREATE TABLE %sfence (
  -- While is_open is 0, nobody can write to the library's tables. Delete the row once no release up to 0.13 runs.
  id      INTEGER PRIMARY KEY,
  is_open INTEGER NOT NULL
) STRICT;
`

// FAIL needs no journal for each statement, unlike ABORT.
const sqliteTrigger = `CREATE TRIGGER %[1]sfence_%[2]s_%[3]s BEFORE %[3]s ON %[1]s%[2]s
WHEN (SELECT is_open FROM %[1]sfence) = 0%[4]s
BEGIN
  SELECT RAISE(FAIL, 'countersign: %[1]sfence shuts out releases up to 0.13, and all other writes until you empty it');
END;
`

// SQLiteFence returns the script that sets up the fence after [FencedStep].
func SQLiteFence(prefix string) string {
	var fence strings.Builder
	fmt.Fprintf(&fence, "DELETE FROM %sstore WHERE name = '%s';\n", prefix, FenceRequest)
	fmt.Fprintf(&fence, sqliteFenceTable, prefix)
	for table := range strings.FieldsSeq(fencedTables) {
		for _, write := range []struct{ verb, row string }{{"insert", "NEW"}, {"update", "OLD"}, {"delete", "OLD"}} {
			exception := ""
			if table == "store" { // docs/run/restore.md has users change these rows
				exception = " AND " + write.row + ".name NOT IN ('id', 'id is unused')"
			}
			fmt.Fprintf(&fence, sqliteTrigger, prefix, table, write.verb, exception)
		}
	}
	return fence.String() + "INSERT INTO " + prefix + "fence (id, is_open) VALUES (1, 0);\n"
}
