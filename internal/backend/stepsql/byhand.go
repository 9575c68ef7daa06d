package stepsql

import (
	"fmt"
	"strings"
)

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
