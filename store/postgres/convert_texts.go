package postgres

// The statements of convert.go. $1 is the schema, $2 the names of the old tables, and $3 the prefix that they get.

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
