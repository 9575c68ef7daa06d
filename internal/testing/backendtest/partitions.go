package backendtest

import "strings"

// PartitionByHash returns SQL for Postgres that replaces the empty tables whose names match a pattern by partitioned
// ones. It partitions each by the columns that all its unique indexes have. The partitions are in a schema with the
// suffix _parts, and their names say nothing.
func PartitionByHash(schema, pattern string) string {
	return strings.NewReplacer("{schema}", schema, "{pattern}", pattern).Replace(partitionByHash)
}

const partitionByHash = `DO $$
DECLARE
  t record;
  restore text;
BEGIN
  CREATE SCHEMA {schema}_parts;
  FOR t IN
    SELECT c.oid, c.relname, string_agg(quote_ident(a.attname), ', ' ORDER BY a.attnum) AS columns
    FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid
    WHERE c.relnamespace = '{schema}'::regnamespace AND c.relkind = 'r' AND c.relname ~ '{pattern}'
      AND c.relname <> 'schema_versions'
      AND (SELECT bool_and(a.attnum = ANY (i.indkey)) FROM pg_index i WHERE i.indrelid = c.oid AND i.indisunique)
    GROUP BY c.oid, c.relname
  LOOP
    SELECT string_agg(definition, ';') INTO restore FROM (
      SELECT format('CREATE OR REPLACE VIEW %s AS %s', oid::regclass, pg_get_viewdef(oid)) FROM pg_class
      WHERE oid IN (SELECT ev_class FROM pg_rewrite r JOIN pg_depend d ON d.objid = r.oid WHERE d.refobjid = t.oid)
      UNION ALL
      SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid = t.oid) AS dependants (definition);
    EXECUTE format('ALTER TABLE {schema}.%I RENAME TO former', t.relname);
    EXECUTE format('CREATE TABLE {schema}.%I (LIKE {schema}.former INCLUDING ALL) PARTITION BY HASH (%s)',
      t.relname, t.columns);
    FOR n IN 0..1 LOOP
      EXECUTE format(
        'CREATE TABLE {schema}_parts.p%s_%s PARTITION OF {schema}.%I FOR VALUES WITH (MODULUS 2, REMAINDER %s)',
        t.oid, n, t.relname, n);
    END LOOP;
    EXECUTE coalesce(restore, '');
    DROP TABLE {schema}.former CASCADE;
  END LOOP;
END $$`
