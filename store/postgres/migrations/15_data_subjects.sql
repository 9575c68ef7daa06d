CREATE TABLE {s}.data_subjects (
  kind         text COLLATE "C" NOT NULL,
  key_a        text COLLATE "C" NOT NULL,
  key_b        text COLLATE "C" NOT NULL,
  key_c        text COLLATE "C" NOT NULL,
  created_at   bigint NOT NULL,
  subject_hash text COLLATE "C",
  tenant_hash  text COLLATE "C",
  PRIMARY KEY (kind, key_a, key_b, key_c)
) WITH (vacuum_truncate = off);
CREATE INDEX data_subjects_subject ON {s}.data_subjects (subject_hash, kind, key_a, key_b, key_c) WHERE subject_hash IS NOT NULL;
CREATE INDEX data_subjects_tenant ON {s}.data_subjects (tenant_hash, kind, key_a, key_b, key_c) WHERE tenant_hash IS NOT NULL;
COMMENT ON TABLE {s}.data_subjects IS 'Whom a record is about, for an erasure. A row can outlast its record, until retention deletes it.';
COMMENT ON COLUMN {s}.data_subjects.kind IS 'of the record: job, answer, failure, letter, refusal, evidence or outbox';
COMMENT ON COLUMN {s}.data_subjects.key_a IS 'the job''s event store, the message''s handler, the delivery''s key, or the effect''s owner';
COMMENT ON COLUMN {s}.data_subjects.key_b IS 'the job''s namespace, or the message''s id';
COMMENT ON COLUMN {s}.data_subjects.key_c IS 'the job''s number, or the id of the letter, the delivery or the effect';
COMMENT ON COLUMN {s}.data_subjects.created_at IS 'of the record, if its id can be used again. Unix time in µs';
COMMENT ON COLUMN {s}.data_subjects.subject_hash IS 'of the data subject';
COMMENT ON COLUMN {s}.data_subjects.tenant_hash IS 'of the tenant that has caused the record outside of its namespace';

-- The new table gets the privileges of occurrences, because the application may have another role than the migration.
DO $$
DECLARE
  granted record;
BEGIN
  FOR granted IN
    SELECT a.privilege_type, CASE WHEN a.grantee = 0 THEN 'PUBLIC' ELSE a.grantee::pg_catalog.regrole::text END AS grantee
    FROM pg_catalog.pg_class c, pg_catalog.aclexplode(COALESCE(c.relacl, pg_catalog.acldefault('r', c.relowner))) a
    WHERE c.oid = '{s}.occurrences'::pg_catalog.regclass
      AND a.grantee <> (SELECT relowner FROM pg_catalog.pg_class WHERE oid = '{s}.data_subjects'::pg_catalog.regclass)
  LOOP
    EXECUTE pg_catalog.format('GRANT %s ON {s}.data_subjects TO %s', granted.privilege_type, granted.grantee);
  END LOOP;
END $$;

ALTER TABLE {s}.new_jobs ADD COLUMN data_subject text COLLATE "C"
  CONSTRAINT data_subject_has_at_most_512_bytes CHECK (pg_catalog.octet_length(data_subject) <= 512);
COMMENT ON COLUMN {s}.new_jobs.data_subject IS 'whom the job is about. The job keeps only a hash of it';
