-- This step begins the eighth format. Releases up to 0.13 would handle a message again whose id is only in message_ids.
CREATE TABLE {s}.message_ids (
  handler      text COLLATE "C" NOT NULL,
  message_id   text COLLATE "C" NOT NULL,
  answered_at  bigint NOT NULL,
  kind_sum     bigint,
  keeps_id     bigint,
  body_sum     bytea,
  refused      bigint,
  published_at bigint,
  PRIMARY KEY (handler, message_id)
);
COMMENT ON TABLE {s}.message_ids IS 'The kinds of answered messages, and the ids that pruning has left in place of their answers.';
COMMENT ON COLUMN {s}.message_ids.answered_at IS 'as in answers. Unix time in µs';
COMMENT ON COLUMN {s}.message_ids.kind_sum IS 'a hash of the message''s kind';
COMMENT ON COLUMN {s}.message_ids.keeps_id IS '1 if the message had no time, so that pruning leaves its id';
COMMENT ON COLUMN {s}.message_ids.body_sum IS 'SHA-256 of the message''s body. Like the next two, it is set once pruning has deleted the answer';
COMMENT ON COLUMN {s}.message_ids.refused IS '1 if the handler has refused the message';
COMMENT ON COLUMN {s}.message_ids.published_at IS 'Unix time in µs';

-- The new table gets the privileges of answers, because the application may have another role than the migration.
DO $$
DECLARE
  granted record;
BEGIN
  FOR granted IN
    SELECT a.privilege_type, CASE WHEN a.grantee = 0 THEN 'PUBLIC' ELSE a.grantee::pg_catalog.regrole::text END AS grantee
    FROM pg_catalog.pg_class c, pg_catalog.aclexplode(COALESCE(c.relacl, pg_catalog.acldefault('r', c.relowner))) a
    WHERE c.oid = '{s}.answers'::pg_catalog.regclass
      AND a.grantee <> (SELECT relowner FROM pg_catalog.pg_class WHERE oid = '{s}.message_ids'::pg_catalog.regclass)
  LOOP
    EXECUTE pg_catalog.format('GRANT %s ON {s}.message_ids TO %s', granted.privilege_type, granted.grantee);
  END LOOP;
END $$;

ALTER TABLE {s}.dead_letters ADD COLUMN kind_sum bigint;
COMMENT ON COLUMN {s}.dead_letters.kind_sum IS 'a hash of the message''s kind, as in message_ids';
ALTER TABLE {s}.dead_letters ADD COLUMN pruning text COLLATE "C";
COMMENT ON COLUMN {s}.dead_letters.pruning IS 'spared if the letter can be replayed at any age, and exposed if it is lost to the watermark of its handler';
ALTER TABLE {s}.refused_deliveries ADD COLUMN kind_sum bigint;
COMMENT ON COLUMN {s}.refused_deliveries.kind_sum IS 'a hash of the message''s kind, as in message_ids';
