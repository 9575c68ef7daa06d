CREATE TABLE {s}.limits (
  event_store  text COLLATE "C" NOT NULL,
  name         text COLLATE "C" NOT NULL,
  concurrency  bigint,
  rate_count   bigint,
  rate_period  bigint,
  rate_burst   bigint,
  per_key      bigint,
  confirmed_at bigint NOT NULL,
  overridden   text COLLATE "C",
  PRIMARY KEY (event_store, name)
) WITH (fillfactor = 70, vacuum_truncate = off);
COMMENT ON TABLE {s}.limits IS 'The named limits of jobs, as the code defines them. Claims lock these rows.';
COMMENT ON COLUMN {s}.limits.concurrency IS 'how many jobs can run at the same time';
COMMENT ON COLUMN {s}.limits.rate_count IS 'the rate limit: so many claims in each rate_period';
COMMENT ON COLUMN {s}.limits.rate_period IS 'in ns';
COMMENT ON COLUMN {s}.limits.rate_burst IS 'how many claims can come at once after a pause';
COMMENT ON COLUMN {s}.limits.per_key IS '1 if each key is counted apart';
COMMENT ON COLUMN {s}.limits.confirmed_at IS 'when a worker with these values was last seen. Unix time in µs';
COMMENT ON COLUMN {s}.limits.overridden IS 'the values that an operator has set instead, in JSON';

CREATE TABLE {s}.limited_triggers (
  event_store  text COLLATE "C" NOT NULL,
  trigger_id   text COLLATE "C" NOT NULL,
  limit_names  bytea NOT NULL,
  confirmed_at bigint NOT NULL,
  PRIMARY KEY (event_store, trigger_id)
) WITH (fillfactor = 70, vacuum_truncate = off);
COMMENT ON TABLE {s}.limited_triggers IS 'The triggers whose jobs have named limits, in all queues of an event store.';
COMMENT ON COLUMN {s}.limited_triggers.limit_names IS 'in JSON';
COMMENT ON COLUMN {s}.limited_triggers.confirmed_at IS 'when a worker with this list was last seen. Unix time in µs';

CREATE TABLE {s}.limit_keys (
  event_store  text COLLATE "C" NOT NULL,
  name         text COLLATE "C" NOT NULL,
  limit_key    text COLLATE "C" NOT NULL,
  places       bytea,
  rate_at      bigint,
  paused_until bigint,
  used_at      bigint,
  configured   text COLLATE "C",
  overridden   text COLLATE "C",
  PRIMARY KEY (event_store, name, limit_key)
) WITH (fillfactor = 70, vacuum_truncate = off);
COMMENT ON TABLE {s}.limit_keys IS 'The keys of named limits that are in use, or have values of their own.';
COMMENT ON COLUMN {s}.limit_keys.limit_key IS 'empty if the limit is not per key';
COMMENT ON COLUMN {s}.limit_keys.places IS 'the jobs that may be running. Many have ended';
COMMENT ON COLUMN {s}.limit_keys.rate_at IS 'when a whole burst is allowed again. Unix time in µs';
COMMENT ON COLUMN {s}.limit_keys.paused_until IS 'a handler was throttled, so no job begins before it. Unix time in µs';
COMMENT ON COLUMN {s}.limit_keys.used_at IS 'when a job has last begun or was throttled. Unix time in µs';
COMMENT ON COLUMN {s}.limit_keys.configured IS 'the values that the program has given this key, in JSON';
COMMENT ON COLUMN {s}.limit_keys.overridden IS 'the values that an operator has given this key, in JSON';

-- The new tables get the privileges of occurrences, because the application may have another role than the migration.
DO $$
DECLARE
  granted record;
BEGIN
  FOR granted IN
    SELECT a.privilege_type, CASE WHEN a.grantee = 0 THEN 'PUBLIC' ELSE a.grantee::pg_catalog.regrole::text END AS grantee
    FROM pg_catalog.pg_class c, pg_catalog.aclexplode(COALESCE(c.relacl, pg_catalog.acldefault('r', c.relowner))) a
    WHERE c.oid = '{s}.occurrences'::pg_catalog.regclass
      AND a.grantee <> (SELECT relowner FROM pg_catalog.pg_class WHERE oid = '{s}.limits'::pg_catalog.regclass)
  LOOP
    EXECUTE pg_catalog.format('GRANT %s ON {s}.limits, {s}.limited_triggers, {s}.limit_keys TO %s', granted.privilege_type, granted.grantee);
  END LOOP;
END $$;

ALTER TABLE {s}.schedules ADD COLUMN limit_key text COLLATE "C";
COMMENT ON COLUMN {s}.schedules.limit_key IS 'of its jobs';

ALTER TABLE {s}.queue_triggers ADD COLUMN key_turns bytea;
COMMENT ON COLUMN {s}.queue_triggers.key_turns IS 'which limit keys were served last, so that they take turns';
ALTER TABLE {s}.queue_triggers ADD COLUMN configured text;
COMMENT ON COLUMN {s}.queue_triggers.configured IS 'which settings a tenant has configured, in JSON. They outlast changes of the definition';

ALTER TABLE {s}.occurrences ADD COLUMN limit_key text COLLATE "C";
COMMENT ON COLUMN {s}.occurrences.limit_key IS 'its key in a limit per key. While such a job is ready, the column at has its priority and a hash of the key';
