package stepsql

import (
	"fmt"
	"strings"
)

// A fence keeps a process of the seventh format that is still running from writing to a store of the eighth. Only a
// store that is migrated from a release gets one, so it is no part of a step's file. Both fences are triggers, because
// the users' grants, views and queries depend on the names of the tables. Users who run the steps themselves get their
// fences from [ForPostgresByHand] and [ForSQLiteByHand].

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

// Those who run the steps themselves run the same text on new stores and on used ones, and no Go code with it. So their
// FencedStep finds out by itself whether a process is live, and whether the store has rows, and so needs a fence.
//
// The conditions for a live process are those of presence.List in the engine.

// liveProcess is a part of a released step, so its text never changes.
const liveProcess = "countersign: a process still uses this store with release 0.13 or older, and the migration " +
	"would shut it out: stop all such processes, make a backup, and start again. See docs/run/fence.md"

const postgresLiveCheck = `DO $$ BEGIN
  IF EXISTS (
    SELECT FROM "%s".store, LATERAL (SELECT CASE WHEN name LIKE 'workers/%%' THEN value::json END) w (report)
    WHERE (report->'process' IS NOT NULL AND (report->>'seen_at')::timestamptz > now() - interval '3 minutes')
      OR EXISTS (
        SELECT FROM json_array_elements(report->'streams') stream
        WHERE stream->'left' IS NULL AND (stream->>'seen_at')::timestamptz > now() - interval '2 hours')
  ) THEN
    RAISE '%s';
  END IF;
END $$;
`

const postgresLiftIfNew = `DO $$ BEGIN
  SET LOCAL client_min_messages = warning;
  IF NOT (%s) THEN
    DROP FUNCTION "%s".fence CASCADE;
  END IF;
END $$;
`

// ForPostgresByHand returns [FencedStep] with the refusal of live processes, and with the fence of a used store.
func ForPostgresByHand(step, schema string) string {
	migrationLock, changes, _ := strings.Cut(step, "\n")
	changes = fmt.Sprintf(postgresLiftIfNew, hasRows(`"`+schema+`".`), schema) + changes
	_, changes, _ = strings.Cut(WithPostgresFence("\n"+changes, schema), "\n")
	return migrationLock + "\n" + fmt.Sprintf(postgresLiveCheck, schema, liveProcess) + changes
}

// FenceRequest names the row of the table store that asks for [SQLiteFence]. SQLite can't create a trigger under a
// condition, so the next process that opens the file does that, before it writes anything of the eighth format.
const FenceRequest = "fence is missing"

// SQLite has RAISE only in triggers, so the name of a constraint is the message.
const sqliteByHand = `CREATE TEMP TABLE %[1]slive (processes INTEGER CONSTRAINT "%[2]s" CHECK (processes = 0));
INSERT INTO temp.%[1]slive SELECT count(*) FROM %[1]sstore
WHERE CASE WHEN name LIKE 'workers/%%' AND json_valid(value) THEN
  (json_type(value, '$.process') IS NOT NULL
    AND julianday(json_extract(value, '$.seen_at')) > julianday('now', '-3 minutes'))
  OR EXISTS (
    SELECT 1 FROM json_each(%[1]sstore.value, '$.streams') AS stream
    WHERE json_type(stream.value, '$.left') IS NULL
      AND julianday(json_extract(stream.value, '$.seen_at')) > julianday('now', '-2 hours'))
END;
DROP TABLE temp.%[1]slive;
INSERT OR IGNORE INTO %[1]sstore (name, value) SELECT '%[3]s', '' WHERE %[4]s;
`

// ForSQLiteByHand returns [FencedStep] with the refusal of live processes, and with a used store's [FenceRequest].
func ForSQLiteByHand(step, prefix string) string {
	return fmt.Sprintf(sqliteByHand, prefix, liveProcess, FenceRequest, hasRows(prefix)) + step
}

// hasRows returns the condition that any table has a row. The names of the tables begin with the qualifier.
func hasRows(qualifier string) string {
	var conditions []string
	for table := range strings.FieldsSeq(fencedTables) {
		conditions = append(conditions, "EXISTS (SELECT 1 FROM "+qualifier+table+")")
	}
	return strings.Join(conditions, "\n    OR ")
}
