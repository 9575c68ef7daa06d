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

ALTER TABLE {s}.dead_letters ADD COLUMN kind_sum bigint;
COMMENT ON COLUMN {s}.dead_letters.kind_sum IS 'a hash of the message''s kind, as in message_ids';
ALTER TABLE {s}.dead_letters ADD COLUMN pruning text COLLATE "C";
COMMENT ON COLUMN {s}.dead_letters.pruning IS 'spared if the letter can be replayed at any age, and exposed if it is lost to the watermark of its handler';
ALTER TABLE {s}.refused_deliveries ADD COLUMN kind_sum bigint;
COMMENT ON COLUMN {s}.refused_deliveries.kind_sum IS 'a hash of the message''s kind, as in message_ids';

-- The triggers compute when a job is due. Without them, a delayed job would run at once. NOT VALID spares the rows that
-- are there already. Postgres checks constraints in the order of their names, and this one must follow those of the
-- payload, because the trigger leaves a row with an oversized payload unprepared.
ALTER TABLE {s}.new_jobs ADD CONSTRAINT triggers_are_enabled_for_run_at_or_delay
  CHECK (inserted_at IS NOT NULL OR (run_at IS NULL AND COALESCE(delay <= interval '0', TRUE))) NOT VALID;

-- The row of an owner becomes its queue entry and its lease.
ALTER TABLE {s}.owners
  ADD COLUMN due_kind text COLLATE "C",
  ADD COLUMN due_at bigint,
  ADD COLUMN epoch bigint,
  ADD COLUMN relay text COLLATE "C",
  ADD COLUMN effect_id text COLLATE "C",
  ADD COLUMN attempts bigint,
  ADD COLUMN last_error text COLLATE "C",
  ADD COLUMN given bigint,
  ADD COLUMN through bigint,
  ADD COLUMN held_at bigint;
COMMENT ON COLUMN {s}.owners.mode IS '1 event history, 2 snapshot, 3 a key of sent messages';
COMMENT ON COLUMN {s}.owners.due_kind IS 'a colon, and the kind of its first queued effect; null if a relay could publish nothing';
COMMENT ON COLUMN {s}.owners.due_at IS 'when a relay can claim it: now, after a delay, or when the lease ends. Unix time in µs';
COMMENT ON COLUMN {s}.owners.epoch IS 'grows with each claim of a relay';
COMMENT ON COLUMN {s}.owners.relay IS 'that holds the lease';
COMMENT ON COLUMN {s}.owners.effect_id IS 'the first effect of the last lease';
COMMENT ON COLUMN {s}.owners.attempts IS 'to publish that effect';
COMMENT ON COLUMN {s}.owners.last_error IS 'of that effect';
COMMENT ON COLUMN {s}.owners.given IS 'the last lease has effects up to this position';
COMMENT ON COLUMN {s}.owners.through IS 'effects up to this position may have been published';
COMMENT ON COLUMN {s}.owners.held_at IS 'the position of the parked message for which later ones wait. Only a key of sent messages has it: mode 3, or moved 2';
CREATE INDEX owners_due ON {s}.owners (due_kind, due_at, owner_key) WHERE due_kind IS NOT NULL AND due_at IS NOT NULL;

-- The leases that are in use keep their attempts. The backfill then fills in due_kind, and the timers.
UPDATE {s}.owners AS w
SET due_at = l.at, epoch = NULLIF(l.epoch, 0), relay = l.relay, effect_id = l.effect_id, attempts = NULLIF(l.attempts, 0),
  last_error = l.last_error, given = NULLIF(l.given, 0), through = NULLIF(l.through, 0)
FROM {s}.relay_leases AS l
WHERE l.owner_key = w.owner_key AND l.at IS NOT NULL AND COALESCE(w.closed, 0) <> 2;

CREATE TABLE {s}.timers (
  kind      text COLLATE "C" NOT NULL,
  at        bigint NOT NULL,
  owner_key bigint NOT NULL,
  effect_id text COLLATE "C" NOT NULL,
  PRIMARY KEY (kind, at, owner_key, effect_id)
) WITH (autovacuum_vacuum_scale_factor = 0.02, vacuum_index_cleanup = on, vacuum_truncate = off);
CREATE INDEX timers_at ON {s}.timers (at, kind, owner_key, effect_id);
COMMENT ON TABLE {s}.timers IS 'When delayed effects are due. A relay then queues the effect, and deletes its row here.';
COMMENT ON COLUMN {s}.timers.kind IS 'of the effect';
COMMENT ON COLUMN {s}.timers.at IS 'as not_before in outbox. Unix time in µs';

-- Relays now look for work in an index of owners, so that table needs the early vacuum of step 11. It keeps the settings that it has.
DO $$
DECLARE
  wanted record;
BEGIN
  FOR wanted IN
    SELECT s.name, s.value FROM (VALUES ('autovacuum_vacuum_scale_factor', '0.02'), ('vacuum_index_cleanup', 'on')) s (name, value)
    WHERE NOT EXISTS (
        SELECT FROM pg_catalog.pg_class c, pg_catalog.pg_options_to_table(c.reloptions) o
        WHERE c.oid = '{s}.owners'::pg_catalog.regclass AND o.option_name = s.name)
      AND (s.name <> 'autovacuum_vacuum_scale_factor' OR pg_catalog.current_setting('autovacuum_vacuum_scale_factor')::float8 > 0.02)
  LOOP
    EXECUTE pg_catalog.format('ALTER TABLE {s}.owners SET (%s = %s)', wanted.name, wanted.value);
  END LOOP;
END $$;

-- The new tables get the privileges of their models, because the application may have another role than the migration.
DO $$
DECLARE
  granted record;
BEGIN
  FOR granted IN
    SELECT t.name, a.privilege_type, CASE WHEN a.grantee = 0 THEN 'PUBLIC' ELSE a.grantee::pg_catalog.regrole::text END AS grantee
    FROM (VALUES ('{s}.message_ids', '{s}.answers'), ('{s}.timers', '{s}.relay_marks')) t (name, model),
      pg_catalog.pg_class c, pg_catalog.aclexplode(COALESCE(c.relacl, pg_catalog.acldefault('r', c.relowner))) a
    WHERE c.oid = t.model::pg_catalog.regclass
      AND a.grantee <> (SELECT relowner FROM pg_catalog.pg_class WHERE oid = t.name::pg_catalog.regclass)
  LOOP
    EXECUTE pg_catalog.format('GRANT %s ON %s TO %s', granted.privilege_type, granted.name, granted.grantee);
  END LOOP;
END $$;

CREATE OR REPLACE VIEW {s}.pending_effects AS
SELECT
  w.owner_id AS owner,
  e.effect_id AS effect,
  e.kind,
  CASE e.phase WHEN 1 THEN 'queued' WHEN 2 THEN 'delayed' WHEN 3 THEN 'parked' END AS state,
  pg_catalog.to_timestamp(e.committed_at / 1e6) AS since,
  pg_catalog.to_timestamp(CASE e.phase WHEN 1 THEN w.due_at WHEN 2 THEN e.not_before END / 1e6) AS next_attempt_at,
  pg_catalog.to_timestamp(k.parked_at / 1e6) AS parked_at,
  CASE WHEN e.phase = 1 AND w.effect_id = e.effect_id THEN COALESCE(w.attempts, 0) END AS attempts,
  CASE WHEN e.phase = 3 THEN k.last_error WHEN e.phase = 1 AND w.effect_id = e.effect_id THEN w.last_error END AS last_error,
  CASE e.phase WHEN 1 THEN w.relay END AS relay,
  CASE WHEN e.phase = 1 AND e.accepted_at > w.held_at THEN (
    SELECT f.effect_id FROM {s}.outbox f WHERE f.owner_key = e.owner_key AND f.phase = 3 AND f.accepted_at = w.held_at LIMIT 1
  ) WHEN e.phase = 1 THEN NULLIF((
    SELECT f.effect_id FROM {s}.outbox f WHERE f.owner_key = e.owner_key AND f.phase = 1 ORDER BY f.accepted_at, f.effect_id LIMIT 1
  ), e.effect_id) END AS waits_for,
  {s}.text_of(e.bytes) AS payload,
  CASE WHEN w.owner_id || e.effect_id !~ '[^-A-Za-z0-9_.~$&+=:@]' THEN 'effect/' || w.owner_id || '/' || e.effect_id END AS subject,
  e.cause,
  e.tenant,
  COALESCE(e.has_origin, 0) AS has_origin
FROM {s}.outbox e
JOIN {s}.owners w ON w.owner_key = e.owner_key
LEFT JOIN {s}.parked_effects k ON k.owner_key = e.owner_key AND k.effect_id = e.effect_id AND e.phase = 3
WHERE e.phase IS NOT NULL;

CREATE OR REPLACE VIEW {s}.owner_overview AS
SELECT
  w.owner_id AS owner,
  CASE w.mode WHEN 1 THEN 'event_history' WHEN 2 THEN 'snapshot' WHEN 3 THEN 'snapshot' END AS mode,
  CASE w.closed WHEN 1 THEN 'closed' WHEN 2 THEN 'erased' ELSE 'open' END AS state,
  w.position,
  w.fence,
  pg_catalog.to_timestamp(COALESCE(
    CASE WHEN w.mode = 3 OR w.moved = 2 THEN (SELECT max(e.committed_at) FROM {s}.outbox e WHERE e.owner_key = w.owner_key) END,
    (SELECT h.committed_at FROM {s}.history h WHERE h.owner_key = w.owner_key AND h.position = w.position),
    (SELECT s.committed_at FROM {s}.snapshots s WHERE s.owner_key = w.owner_key)
  ) / 1e6) AS changed_at,
  (SELECT count(*) FROM {s}.outbox e WHERE e.owner_key = w.owner_key AND e.phase IS NOT NULL) AS pending_effects,
  pg_catalog.to_timestamp(c.closed_at / 1e6) AS closed_at,
  c.operator AS closed_by,
  c.reason AS close_reason,
  pg_catalog.to_timestamp(c.erased_at / 1e6) AS erased_at,
  c.erased_by,
  c.erase_reason
FROM {s}.owners w
LEFT JOIN {s}.closed_owners c ON c.owner_key = w.owner_key;

DROP TABLE {s}.relay_marks;
DROP TABLE {s}.relay_leases;

-- The views keep their columns. They know the kinds of messages, and the ids that pruning has left.
CREATE OR REPLACE VIEW {s}.handled_messages AS
SELECT
  a.message_id AS message,
  a.handler,
  NULL::text AS owner,
  CASE a.refused WHEN 1 THEN 'refused' ELSE 'answered' END AS outcome,
  {s}.text_of(a.answer) AS answer,
  pg_catalog.to_timestamp(a.answered_at / 1e6) AS handled_at,
  pg_catalog.to_timestamp(a.published_at / 1e6) AS published_at
FROM {s}.answers a
WHERE a.message_id <> ''
UNION ALL
SELECT
  m.message_id,
  m.handler,
  NULL,
  CASE m.refused WHEN 1 THEN 'refused' ELSE 'answered' END,
  NULL,
  pg_catalog.to_timestamp(m.answered_at / 1e6),
  pg_catalog.to_timestamp(m.published_at / 1e6)
FROM {s}.message_ids m
-- Pruning has left only the id.
WHERE m.body_sum IS NOT NULL AND NOT EXISTS (SELECT 1 FROM {s}.answers a WHERE a.handler = m.handler AND a.message_id = m.message_id)
UNION ALL
SELECT
  i.inbox_id,
  NULL,
  w.owner_id,
  'committed',
  NULL,
  pg_catalog.to_timestamp(i.committed_at / 1e6),
  pg_catalog.to_timestamp(i.published_at / 1e6)
FROM {s}.inbox i JOIN {s}.owners w ON w.owner_key = i.owner_key;

CREATE OR REPLACE VIEW {s}.unfinished_work AS
SELECT
  'job' AS kind,
  j.trigger_id || '/' || j.idempotency_id AS name,
  CASE WHEN j.phase = 3 THEN 'claimed' WHEN j.phase = 5 THEN 'quarantined' WHEN j.is_held THEN 'held' ELSE 'waiting' END AS state,
  pg_catalog.to_timestamp(CASE WHEN j.not_before > j.recorded_at AND j.not_before <= j.now THEN j.not_before ELSE j.recorded_at END / 1e6) AS since,
  pg_catalog.to_timestamp(j.due / 1e6) AS next_attempt_at,
  pg_catalog.to_timestamp(j.ended_at / 1e6) AS stopped_at,
  j.attempt + j.earlier_attempts AS attempts,
  j.last_error,
  CASE
    WHEN j.phase = 5 AND j.given_up_at IS NOT NULL THEN 'it was given up, and an operator must cancel it'
    WHEN j.phase = 5 THEN 'an operator must retry or cancel it'
    WHEN j.phase = 3 AND j.due > j.now THEN 'worker ' || j.worker || ' runs it'
    WHEN j.paused_by IS NOT NULL THEN j.paused_by || ' has paused its trigger'
    WHEN j.is_held THEN 'it is held until the cause in its last error is gone'
    WHEN j.phase = 3 THEN 'its worker has stopped, and no other one has claimed it'
    WHEN j.wait_reason = 'in_doubt' THEN 'nobody knows whether one of its calls has happened'
    WHEN j.wait_reason = 'awaiting_children' THEN 'it waits for its children'
    WHEN j.wait_reason = 'awaiting_signal' THEN 'it waits for a signal'
    WHEN j.wait_reason = 'sleeping' THEN 'it sleeps'
    WHEN j.wait_reason = 'retrying' AND j.due > j.now THEN 'it has failed, and is tried again'
    WHEN j.wait_reason = 'scheduled' THEN 'its time has not come'
    WHEN j.is_behind THEN 'it waits for an earlier job with its order key'
    WHEN j.named_limit IS NOT NULL THEN 'it waits for the limit ' || j.named_limit
    WHEN j.is_limited THEN 'it waits for the rate limit of its trigger'
    WHEN j.rate_count IS NOT NULL THEN 'no worker has claimed it, and its trigger has a rate limit'
    ELSE 'no worker has claimed it'
  END AS why,
  'job/' || pg_catalog.encode(pg_catalog.sha256(( -- as occurrence.ID
    SELECT pg_catalog.string_agg(pg_catalog.int4send(pg_catalog.octet_length(b)) || b, '' ORDER BY n)
    FROM pg_catalog.unnest(ARRAY[
      'countersign/occurrence/v1', j.event_store, CASE j.application WHEN 0 THEN 'namespace' ELSE 'application' END, j.namespace, j.trigger_id, j.idempotency_id
    ]) WITH ORDINALITY AS part (name, n), pg_catalog.convert_to(name, 'UTF8') AS b
  )), 'hex') AS subject,
  pg_catalog.to_timestamp(LEAST(j.due_since, j.failing_at) / 1e6) AS waiting_since,
  j.trigger_id AS place,
  j.wait_reason,
  pg_catalog.to_timestamp(j.failing_at / 1e6) AS failing_since,
  CASE j.application WHEN 0 THEN j.namespace END AS tenant,
  CASE WHEN j.wait_reason IN ('due', 'retrying', 'rate_limited', 'behind_order_key') OR (j.phase = 3 AND j.due <= j.now) THEN 1 ELSE 0 END AS backlog,
  CASE WHEN j.phase = 3 AND j.due > j.now THEN 1 ELSE 0 END AS running,
  CASE WHEN j.failing_at IS NOT NULL THEN 1 ELSE 0 END AS failing,
  CASE WHEN j.phase = 5 OR j.is_held THEN 1 ELSE 0 END AS stuck
FROM (
  WITH clock AS MATERIALIZED (SELECT (pg_catalog.date_part('epoch', pg_catalog.now()) * 1e6)::bigint AS now),
  -- The named limits of each trigger. Compensations share those of the jobs that they give up.
  bound AS MATERIALIZED (
    SELECT b.event_store, b.trigger_id || suffix.ending AS trigger_id, l.name, COALESCE(l.per_key, 0) AS per_key
    FROM {s}.limited_triggers b
    CROSS JOIN pg_catalog.jsonb_array_elements_text(pg_catalog.convert_from(b.limit_names, 'UTF8')::jsonb) AS n (value)
    JOIN {s}.limits l ON l.event_store = b.event_store AND l.name = n.value
    CROSS JOIN (SELECT '' AS ending UNION ALL SELECT ':give-up') suffix
  ),
  -- The keys that let no job begin. A key's own values come before the limit's, and at each level an operator's come first.
  -- A job names the limit with the latest expected_end. Nobody knows when a place becomes free, so that counts as five seconds.
  closed AS MATERIALIZED (
    SELECT u.event_store, u.name, u.limit_key, (SELECT now FROM clock) + 5000000 AS expected_end
    FROM (
      SELECT b.event_store, b.name, CASE b.per_key WHEN 1 THEN COALESCE(o.limit_key, q.namespace) ELSE '' END AS limit_key, count(*) AS running
      FROM bound b
      JOIN {s}.queues q ON q.event_store = b.event_store
      JOIN {s}.occurrences o ON o.queue_key = q.queue_key AND o.trigger_id = b.trigger_id
        -- a job that was cancelled while it ran keeps its place
        AND o.phase IN (3, 6) AND o.at > (SELECT now FROM clock)
      GROUP BY 1, 2, 3
    ) u
    JOIN {s}.limits l ON l.event_store = u.event_store AND l.name = u.name
    LEFT JOIN {s}.limit_keys k ON k.event_store = u.event_store AND k.name = u.name AND k.limit_key = u.limit_key AND l.per_key = 1
    WHERE u.running >= NULLIF(COALESCE(
      pg_catalog.substring(k.overridden, '"Concurrency":([0-9]+)')::bigint, pg_catalog.substring(k.configured, '"Concurrency":([0-9]+)')::bigint,
      pg_catalog.substring(l.overridden, '"Concurrency":([0-9]+)')::bigint, l.concurrency
    ), 0)
    UNION ALL
    SELECT e.event_store, e.name, e.limit_key, GREATEST(CASE WHEN e.paused_until > e.now THEN e.paused_until ELSE 0 END, COALESCE(e.next_start, 0))
    FROM (
      -- The next start is as in rules.Bucket. If the rate was raised, it has filled the bucket since the key's last use.
      SELECT i.*, CASE WHEN i.rate_at IS NOT NULL THEN LEAST(i.rate_at - i.size * i.step, i.used_at) + i.step END AS next_start
      FROM (
        SELECT s.*, (s.rate_period - 1) / NULLIF(1000 * (s.rate_count - CASE WHEN s.rate_burst IS NULL THEN s.size - 1 ELSE 0 END), 0) + 1 AS step
        FROM (
          SELECT r.*, COALESCE(r.rate_burst, GREATEST(1, LEAST(r.rate_count * 50000000 / NULLIF(r.rate_period, 0), r.rate_count / 20))) AS size
          FROM (
            SELECT v.event_store, v.name, v.limit_key, v.rate_at, v.used_at, v.paused_until, v.now,
              CASE WHEN v.rate_values IS NULL THEN v.rate_count ELSE pg_catalog.substring(v.rate_values, '"Count":([0-9]+)')::bigint END AS rate_count,
              CASE WHEN v.rate_values IS NULL THEN v.rate_period ELSE pg_catalog.substring(v.rate_values, '"Period":([0-9]+)')::bigint END AS rate_period,
              CASE WHEN v.rate_values IS NULL THEN v.rate_burst ELSE pg_catalog.substring(v.rate_values, '"Burst":([0-9]+)')::bigint END AS rate_burst
            FROM (
              SELECT k.event_store, k.name, k.limit_key, k.rate_at, k.used_at, k.paused_until, clock.now, l.rate_count, l.rate_period, l.rate_burst,
                CASE
                  WHEN l.per_key = 1 AND k.overridden LIKE '%"RateLimit"%' THEN k.overridden
                  WHEN l.per_key = 1 AND k.configured LIKE '%"RateLimit"%' THEN k.configured
                  WHEN l.overridden LIKE '%"RateLimit"%' THEN l.overridden
                END AS rate_values
              FROM clock
              CROSS JOIN {s}.limits l
              JOIN {s}.limit_keys k ON k.event_store = l.event_store AND k.name = l.name
              WHERE k.paused_until > clock.now OR k.rate_at > clock.now - 5000000
            ) v
          ) r
        ) s
      ) i
    ) e
    -- A worker has five seconds to notice the next start.
    WHERE e.paused_until > e.now OR e.next_start > e.now - 5000000
  ),
  -- The triggers whose concurrency is used up. A rate that has room again is not to blame for their waits.
  crowded AS MATERIALIZED (
    SELECT t.queue_key, t.trigger_id
    FROM {s}.queue_triggers t
    WHERE t.trigger_id IN (SELECT trigger_id FROM bound) AND GREATEST(COALESCE(t.live_leases, 1), 1) <= (
      SELECT count(*) FROM {s}.occurrences running
      WHERE running.queue_key = t.queue_key AND running.trigger_id = t.trigger_id AND running.phase = 3 AND running.at > (SELECT now FROM clock)
    )
  ),
  -- The keys are in one object, so that a job needs one look-up whatever the planner expects.
  named AS MATERIALIZED (
    SELECT b.event_store, b.trigger_id,
      (pg_catalog.array_agg(b.name ORDER BY c.whole_end DESC, b.name) FILTER (WHERE b.per_key = 0 AND c.whole_end IS NOT NULL))[1] AS closed_limit,
      max(c.whole_end) FILTER (WHERE b.per_key = 0) AS closed_end,
      min(b.name) FILTER (WHERE b.per_key = 1) AS keyed_limit,
      (pg_catalog.array_agg(c.limit_keys ORDER BY b.name) FILTER (WHERE b.per_key = 1))[1] AS closed_keys
    FROM bound b
    JOIN (
      SELECT event_store, name, pg_catalog.jsonb_object_agg(limit_key, expected_end) AS limit_keys, max(expected_end) FILTER (WHERE limit_key = '') AS whole_end
      FROM (SELECT event_store, name, limit_key, max(expected_end) AS expected_end FROM closed GROUP BY 1, 2, 3) k
      GROUP BY 1, 2
    ) c ON c.event_store = b.event_store AND c.name = b.name
    GROUP BY 1, 2
  )
  SELECT r.*,
    CASE WHEN GREATEST(r.due, COALESCE(r.turn, 0), r.first_recorded_at) <= r.now AND r.due IS NOT NULL
      THEN GREATEST(r.due, COALESCE(r.turn, 0), r.first_recorded_at)
    END AS due_since,
    CASE WHEN r.wait_reason = 'retrying' OR (r.phase = 3 AND r.is_repeated) THEN COALESCE(
      r.first_failed_at,
      -- Older releases don't store the first failure.
      CASE WHEN r.epoch = r.attempt THEN GREATEST(r.recorded_at, COALESCE(r.not_before, 0)) ELSE LEAST(COALESCE(r.due_at, r.now), r.now) END
    ) END AS failing_at
  FROM (
    -- This is the rule of package jobwait. The first line that applies decides.
    SELECT f.*,
      CASE
        WHEN f.phase NOT IN (1, 2) THEN NULL
        WHEN f.is_held THEN 'held'
        WHEN f.stored_wait IN ('in_doubt', 'awaiting_children') THEN f.stored_wait
        WHEN f.is_later AND f.stored_wait IN ('sleeping', 'awaiting_signal') THEN f.stored_wait
        WHEN f.failed = 1 OR f.first_failed_at IS NOT NULL OR f.stored_wait = 'retrying' THEN 'retrying'
        WHEN f.is_later THEN 'scheduled'
        WHEN f.is_behind THEN 'behind_order_key'
        WHEN f.is_limited OR f.named_limit IS NOT NULL THEN 'rate_limited'
        ELSE 'due'
      END AS wait_reason,
      NOT f.has_hold AND (f.first_failed_at IS NOT NULL OR (f.epoch = f.attempt AND f.counted > 1 AND f.last_error IS NOT NULL AND NOT f.has_failures)) AS is_repeated
    FROM (
      -- Patterns read the JSON in acts, because a cast fails on an operator's reason that has U+0000.
      SELECT
        q.event_store, q.application, q.namespace, t.paused_by, t.rate_count, t.is_limited, t.now,
        o.trigger_id, o.idempotency_id, o.phase, o.recorded_at, o.not_before, o.due_at, o.ended_at, o.given_up_at,
        o.attempt, o.epoch, o.failed, o.last_error, o.worker,
        CASE
          WHEN t.paused_by IS NOT NULL THEN NULL
          WHEN (n.closed_keys ->> COALESCE(o.limit_key, q.namespace))::bigint >= COALESCE(n.closed_end, 0)
            AND ((n.closed_keys ->> COALESCE(o.limit_key, q.namespace))::bigint > t.now OR t.has_room)
            THEN n.keyed_limit || ' for the key ' || COALESCE(o.limit_key, q.namespace)
          WHEN n.closed_end > t.now OR t.has_room THEN n.closed_limit
        END AS named_limit,
        COALESCE(pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"EarlierAttempts":(-?[0-9]+)')::bigint, 0) AS earlier_attempts,
        CASE o.phase WHEN 3 THEN o.at ELSE o.due_at END AS due,
        o.phase = 2 AND o.at > t.now AS is_later,
        o.phase = 2 AND pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"HeldSince":"([^"]*)') IS NOT NULL AS is_held,
        pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"HeldSince":"([^"]*)') IS NOT NULL AS has_hold,
        pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"Failures":') IS NOT NULL AS has_failures,
        o.attempt - COALESCE(pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"Uncounted":([0-9]+)')::bigint, 0) AS counted,
        (pg_catalog.date_part('epoch', pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"FailingSince":"([^"]*)')::timestamptz) * 1e6)::bigint AS first_failed_at,
        COALESCE((pg_catalog.date_part('epoch', pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"FirstRecordedAt":"([^"]*)')::timestamptz) * 1e6)::bigint, o.recorded_at) AS first_recorded_at,
        -- Older releases store only words for what a flow waits for, and nothing for the sleep of a job.
        COALESCE(pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"Wait":"([^"]*)'), CASE
          WHEN pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"WaitsFor":"([^"]*)') IS NULL THEN CASE
            WHEN o.epoch > 0 AND o.postponed = 0 AND o.failed = 0 AND pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"FailingSince":"([^"]*)') IS NULL THEN 'sleeping'
          END
          WHEN pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"WaitsFor":"([^"]*)') LIKE 'the end of the sleep%' THEN 'sleeping'
          WHEN pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"WaitsFor":"([^"]*)') LIKE 'signal %' THEN 'awaiting_signal'
          WHEN pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"WaitsFor":"([^"]*)') LIKE 'the child%' THEN 'awaiting_children'
          WHEN pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"WaitsFor":"([^"]*)') LIKE 'the end of its %' THEN 'awaiting_children'
          WHEN pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"WaitsFor":"([^"]*)') LIKE 'a call that is in doubt%' THEN 'in_doubt'
          WHEN pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"WaitsFor":"([^"]*)') LIKE 'the next attempt%' THEN 'retrying'
          WHEN pg_catalog.substring(pg_catalog.encode(o.acts, 'escape'), '"WaitsFor":"([^"]*)') LIKE 'its next run%' THEN 'retrying'
        END) AS stored_wait,
        -- A job is no older than the unfinished ones before it with its order key. Compensations come first.
        CASE WHEN o.phase IN (1, 2) AND o.order_key IS NOT NULL THEN max(CASE
          WHEN o.phase <> 3 THEN o.due_at
          WHEN o.at > t.now THEN COALESCE(o.not_before, 0)
          ELSE o.at
        END) OVER earlier END AS turn,
        -- It also waits for a later job with its order key that runs.
        o.order_key IS NOT NULL AND (
          count(CASE WHEN o.phase <> 5 THEN 1 END) OVER earlier > 0 OR count(CASE WHEN o.phase = 3 AND o.at > t.now THEN 1 END) OVER same_key > 0
        ) AS is_behind
      FROM (
        SELECT t.queue_key, t.trigger_id, t.rate_count, clock.now,
          (t.queue_key, t.trigger_id) NOT IN (SELECT * FROM crowded) AS has_room,
          -- Only older releases obey the operator countersign.flow.
          NULLIF(t.paused_by, 'countersign.flow') AS paused_by,
          NULLIF(t.paused_by, 'countersign.flow') IS NULL AND (t.queue_key, COALESCE(compensated.trigger_id, t.trigger_id)) IN (
            -- The triggers whose rate limit is in effect: no job may begin now, or one may since a moment ago, and there is room for it.
            SELECT l.queue_key, l.trigger_id
            FROM (
              -- next_start is as in rules.Bucket. The period is in ns, and the times are in µs.
              SELECT b.*, b.rate_at - (b.size - 1) * ((b.rate_period + 1000 * (b.rate_count - b.smoothing) - 1) / (1000 * (b.rate_count - b.smoothing))) AS next_start
              FROM (
                SELECT queue_key, trigger_id, live_leases, rate_count, rate_period, rate_at,
                  COALESCE(rate_burst, GREATEST(1, LEAST(rate_count * 50000000 / rate_period, rate_count / 20))) AS size,
                  CASE WHEN rate_burst IS NULL THEN GREATEST(1, LEAST(rate_count * 50000000 / rate_period, rate_count / 20)) - 1 ELSE 0 END AS smoothing,
                  (pg_catalog.date_part('epoch', pg_catalog.now()) * 1e6)::bigint AS now
                FROM {s}.queue_triggers
                WHERE rate_count > 0 AND rate_period > 0 AND rate_at IS NOT NULL AND NULLIF(paused_by, 'countersign.flow') IS NULL
              ) b
            ) l
            WHERE l.now < l.next_start OR (
              l.now < l.next_start + GREATEST(30000000, LEAST(l.rate_period / l.rate_count / 1000, 300000000))
              AND GREATEST(l.live_leases, 1) > (
                SELECT count(*) FROM {s}.occurrences running
                WHERE running.queue_key = l.queue_key AND running.trigger_id = l.trigger_id AND running.phase = 3 AND running.at > l.now
              )
            )
          ) AS is_limited
        FROM (SELECT (pg_catalog.date_part('epoch', pg_catalog.now()) * 1e6)::bigint AS now OFFSET 0) clock
        CROSS JOIN {s}.queue_triggers t
        -- Compensations share the rate limit of the jobs that they give up.
        LEFT JOIN {s}.queue_triggers compensated ON t.trigger_id LIKE '%:give-up' AND compensated.rate_count > 0
          AND compensated.queue_key = t.queue_key AND compensated.trigger_id = pg_catalog.substr(t.trigger_id, 1, GREATEST(pg_catalog.length(t.trigger_id) - 8, 0))
      ) t
      JOIN {s}.queues q ON q.queue_key = t.queue_key
      LEFT JOIN named n ON n.event_store = q.event_store AND n.trigger_id = t.trigger_id
      JOIN {s}.occurrences o ON o.queue_key = t.queue_key AND o.trigger_id = t.trigger_id AND o.phase IN (1, 2, 3, 5)
      WINDOW
        same_key AS (PARTITION BY o.queue_key, CASE WHEN o.trigger_id LIKE '%:give-up' THEN o.trigger_id ELSE o.trigger_id || ':give-up' END, o.order_key),
        earlier AS (same_key ORDER BY o.trigger_id LIKE '%:give-up' DESC, o.number ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
    ) f
  ) r
) j
UNION ALL
SELECT
  'effect',
  p.owner || '/' || p.effect,
  p.state,
  CASE WHEN pg_catalog.to_timestamp(GREATEST(e.committed_at, COALESCE(e.not_before, e.committed_at)) / 1e6) <= pg_catalog.now() THEN pg_catalog.to_timestamp(GREATEST(e.committed_at, COALESCE(e.not_before, e.committed_at)) / 1e6) ELSE p.since END,
  p.next_attempt_at,
  p.parked_at,
  p.attempts,
  p.last_error,
  CASE
    WHEN p.state = 'parked' THEN 'an operator must retry or skip it'
    WHEN p.state = 'delayed' AND p.next_attempt_at > pg_catalog.now() THEN 'its time has not come'
    WHEN e.accepted_at > w.held_at THEN 'it waits for the parked message ' || p.waits_for
    WHEN p.waits_for IS NOT NULL THEN 'it waits for effect ' || p.waits_for
    WHEN p.relay IS NOT NULL AND p.next_attempt_at > pg_catalog.now() THEN 'relay ' || p.relay || ' publishes it'
    WHEN p.last_error IS NOT NULL THEN 'it has failed, and is tried again'
    ELSE 'no relay has claimed it'
  END,
  p.subject,
  CASE WHEN p.state <> 'parked' AND p.waits_for IS NULL AND pg_catalog.to_timestamp(GREATEST(e.committed_at, COALESCE(e.not_before, 0), COALESCE(k.resolved_at, 0)) / 1e6) <= pg_catalog.now() THEN pg_catalog.to_timestamp(GREATEST(e.committed_at, COALESCE(e.not_before, 0), COALESCE(k.resolved_at, 0)) / 1e6) END,
  p.kind,
  NULL::text,
  NULL::timestamptz,
  e.tenant,
  CASE WHEN p.state = 'queued' OR (p.state = 'delayed' AND p.next_attempt_at <= pg_catalog.now()) THEN 1 ELSE 0 END,
  0,
  CASE WHEN p.state = 'queued' AND p.last_error IS NOT NULL THEN 1 ELSE 0 END,
  CASE WHEN p.state = 'parked' THEN 1 ELSE 0 END
FROM {s}.pending_effects p
JOIN {s}.owners w ON w.owner_id = p.owner
JOIN {s}.outbox e ON e.owner_key = w.owner_key AND e.effect_id = p.effect
LEFT JOIN {s}.parked_effects k ON k.owner_key = e.owner_key AND k.effect_id = e.effect_id
UNION ALL
SELECT
  'delivery',
  d.message,
  d.state,
  d.received_at,
  NULL::timestamptz,
  CASE WHEN d.state IN ('effect_indeterminate', 'terminal_failure') THEN COALESCE(d.reserved_at, d.received_at) END,
  d.attempts,
  d.reason,
  CASE
    WHEN d.state = 'effect_indeterminate' THEN 'nobody knows whether it had its effect'
    WHEN d.state = 'terminal_failure' THEN 'it was given up'
    WHEN d.state = 'pending_effect' THEN 'a relay must publish its effect'
    WHEN d.worker IS NOT NULL AND d.lease_until > pg_catalog.now() THEN 'worker ' || d.worker || ' handles it'
    WHEN (d.record::json ->> 'unanswered') IS NOT NULL AND (d.record::json -> 'terms' ->> 'effect') IN ('external_with_key', 'external_without_lookup')
      THEN 'nobody knows whether it had its effect'
    ELSE 'the broker must deliver it again'
  END,
  d.subject,
  CASE
    WHEN d.state = 'effect_indeterminate' THEN COALESCE((d.record::json ->> 'attempted_at')::timestamptz, d.received_at)
    WHEN d.state = 'effect_confirmed' AND d.reference IS NULL THEN d.evidenced_at
    WHEN d.state = 'terminal_failure' OR d.reference IS NOT NULL OR d.lease_until > pg_catalog.now() THEN NULL
    -- Attempts that fail don't make a gate's message younger.
    WHEN d.state = 'reserved' AND (d.attempts > 1 OR (d.attempts = 1 AND (d.record::json ->> 'unanswered') IS NULL)) AND pg_catalog.substr(d.message, 1, 17) <> 'countersign.call:'
      THEN GREATEST(d.received_at, COALESCE(d.operator_at, d.received_at))
    ELSE COALESCE(d.lease_until, d.reserved_at, d.received_at)
  END,
  pg_catalog.left(d.message, GREATEST(pg_catalog.strpos(d.message, ':') - 1, 0)),
  NULL::text,
  NULL::timestamptz,
  NULL::text,
  CASE WHEN d.activity = 'waiting' THEN 1 ELSE 0 END,
  CASE WHEN d.activity = 'running' THEN 1 ELSE 0 END,
  0,
  CASE WHEN d.activity = 'stuck' THEN 1 ELSE 0 END
FROM (
  -- These are the rules of package backlog. The first line that applies decides.
  SELECT d.*, x.record,
    CASE
      WHEN d.state = 'terminal_failure' THEN NULL
      WHEN d.state = 'effect_indeterminate' THEN 'stuck'
      WHEN d.worker IS NOT NULL AND d.lease_until > pg_catalog.now() THEN 'running'
      WHEN (x.record::json ->> 'unanswered') IS NOT NULL AND (x.record::json -> 'terms' ->> 'effect') IN ('external_with_key', 'external_without_lookup') THEN 'stuck'
      WHEN d.state = 'effect_confirmed' AND d.reference IS NOT NULL THEN 'waiting'
      WHEN GREATEST(d.received_at, COALESCE(d.reserved_at, d.received_at), COALESCE(d.lease_until, d.received_at)) < pg_catalog.now() - interval '1 hour' THEN 'stuck'
      WHEN d.state <> 'effect_confirmed' AND (x.record::json ->> 'expires_at')::timestamptz <= pg_catalog.now() THEN 'stuck'
      ELSE 'waiting'
    END AS activity
  FROM {s}.deliveries d
  JOIN {s}.evidence x ON x.message_key = d.message
) d
WHERE d.state IN ('received', 'reserved', 'pending_effect', 'effect_indeterminate', 'effect_confirmed', 'terminal_failure')
  -- A job's call that has certainly failed waits for nothing.
  AND NOT (pg_catalog.left(d.message, GREATEST(pg_catalog.strpos(d.message, ':') - 1, 0)) = 'countersign.call' AND d.state IN ('received', 'reserved') AND (d.record::json ->> 'unanswered') IS NULL)
UNION ALL
SELECT
  'delivery',
  r.message_key,
  'refused',
  pg_catalog.to_timestamp(r.first_at / 1e6),
  NULL::timestamptz,
  pg_catalog.to_timestamp(r.last_at / 1e6),
  r.count,
  COALESCE(r.reason, r.refusal),
  'it was refused',
  CASE WHEN r.message_key !~ '[^-A-Za-z0-9_.~$&+=:@/]' THEN 'delivery/' || pg_catalog.replace(r.message_key, '/', '%2F') END,
  NULL::timestamptz,
  pg_catalog.left(r.message_key, GREATEST(pg_catalog.strpos(r.message_key, ':') - 1, 0)),
  NULL::text,
  NULL::timestamptz,
  NULL::text,
  0,
  0,
  0,
  0
FROM {s}.refused_deliveries r
-- A refusal no longer counts once its message has been handled. Its dead letter tells which answer that is.
WHERE NOT EXISTS (
    SELECT 1 FROM {s}.dead_letters l
    JOIN {s}.answers a ON a.handler = l.handler AND a.message_id = l.message_id AND a.body_sum = l.payload_sum
    WHERE l.message_key = r.message_key AND (l.payload_sum = r.fingerprint OR (r.fingerprint_version = 0 AND l.delivery = r.delivery))
      -- The kinds must agree. An answer of unknown kind settles any refusal except for a conflict.
      AND COALESCE(l.kind_sum = r.kind_sum, TRUE) AND COALESCE(l.kind_sum IS NULL OR l.kind_sum = (
        SELECT i.kind_sum FROM {s}.message_ids i WHERE i.handler = a.handler AND i.message_id = a.message_id AND i.answered_at = a.answered_at
      ), r.refusal <> 'conflict')
  )
  -- Pruning may have left only the id of that answer.
  AND NOT EXISTS (
    SELECT 1 FROM {s}.dead_letters l
    JOIN {s}.message_ids i ON i.handler = l.handler AND i.message_id = l.message_id AND i.body_sum = l.payload_sum
    WHERE l.message_key = r.message_key AND l.payload_sum = r.fingerprint
      AND COALESCE(l.kind_sum = r.kind_sum, TRUE) AND COALESCE(l.kind_sum IS NULL OR l.kind_sum = i.kind_sum, r.refusal <> 'conflict')
  )
  -- So does its key, which is the handler and the id. Both can have colons. The second reading of the table makes this a join: a
  -- subquery for each row would be estimated as so dear that Postgres compiles the view.
  AND NOT EXISTS (
    SELECT 1 FROM {s}.refused_deliveries h
    CROSS JOIN pg_catalog.unnest(pg_catalog.array_positions(pg_catalog.string_to_array(h.message_key, NULL), ':')) AS colon (at)
    JOIN {s}.answers a ON a.handler = pg_catalog.substr(h.message_key, 1, at - 1) AND a.message_id = pg_catalog.substr(h.message_key, at + 1)
    WHERE h.message_key = r.message_key AND h.delivery = r.delivery
      AND a.message_id <> '' AND a.answered_at >= h.first_at AND (a.body_sum = h.fingerprint OR (
        h.fingerprint_version = 0 AND h.refusal IN ('exhausted', 'retention_gap')
        AND NOT EXISTS (SELECT 1 FROM {s}.dead_letters l WHERE l.message_key = h.message_key AND l.delivery = h.delivery AND l.payload_sum <> a.body_sum)
      )) AND COALESCE(h.kind_sum IS NULL OR h.kind_sum = (
        SELECT i.kind_sum FROM {s}.message_ids i WHERE i.handler = a.handler AND i.message_id = a.message_id AND i.answered_at = a.answered_at
      ), h.refusal <> 'conflict')
  )
  -- A gate has a record instead of an answer.
  AND NOT EXISTS (
    SELECT 1 FROM {s}.deliveries d
    WHERE d.message = r.message_key AND d.state IN ('acknowledged', 'acknowledgment_pending')
      AND (r.refusal = 'exhausted' OR (r.refusal <> 'conflict' AND d.received_at > pg_catalog.to_timestamp(r.first_at / 1e6)))
  )
UNION ALL
SELECT
  'delivery',
  f.handler || ':' || f.message_id,
  'failing',
  pg_catalog.to_timestamp(f.first_at / 1e6),
  NULL::timestamptz,
  pg_catalog.to_timestamp(f.last_at / 1e6),
  f.attempts,
  f.reason,
  'its handler has failed, and the broker must deliver it again',
  CASE WHEN f.handler || f.message_id !~ '[^-A-Za-z0-9_.~$&+=:@]' THEN 'message/' || f.handler || '/' || f.message_id END,
  pg_catalog.to_timestamp(f.last_at / 1e6),
  f.handler,
  NULL::text,
  NULL::timestamptz,
  NULL::text,
  CASE WHEN f.attempts >= 10 OR pg_catalog.to_timestamp(f.first_at / 1e6) < pg_catalog.now() - interval '1 hour' THEN 0 ELSE 1 END,
  0,
  1,
  CASE WHEN f.attempts >= 10 OR pg_catalog.to_timestamp(f.first_at / 1e6) < pg_catalog.now() - interval '1 hour' THEN 1 ELSE 0 END
FROM {s}.failed_attempts f
WHERE NOT EXISTS (SELECT 1 FROM {s}.answers a WHERE a.handler = f.handler AND a.message_id = f.message_id)
  -- This row says up to when answers were pruned.
  AND (NOT EXISTS (SELECT 1 FROM {s}.answers a WHERE a.handler = f.handler AND a.message_id = '' AND a.published_at >= f.last_at)
    -- The count is the alarm of a provisional letter that can still be replayed.
    OR EXISTS (SELECT 1 FROM {s}.dead_letters l WHERE l.message_id = f.message_id AND l.handler = f.handler AND l.provisional = 1 AND COALESCE(l.pruning, '') <> 'exposed'))
  AND NOT EXISTS (SELECT 1 FROM {s}.message_ids i WHERE i.handler = f.handler AND i.message_id = f.message_id AND i.body_sum IS NOT NULL)
UNION ALL
SELECT
  'partition',
  observer || '/' || source,
  state,
  since,
  CASE WHEN state <> 'quarantined' THEN retry_at END,
  CASE state WHEN 'quarantined' THEN retry_at END,
  attempts,
  last_error,
  CASE state
    WHEN 'quarantined' THEN 'an operator must retry or skip event ' || event
    WHEN 'retrying' THEN 'event ' || event || ' has failed, and is tried again'
    ELSE 'its observer catches up'
  END,
  subject,
  CASE WHEN state <> 'quarantined' AND retry_at <= pg_catalog.now() THEN LEAST(retry_at, COALESCE(lasts_since, retry_at)) ELSE lasts_since END,
  observer,
  NULL::text,
  NULL::timestamptz,
  CASE WHEN event_store <> 'countersign:feeds' THEN namespace END,
  0,
  0,
  CASE WHEN state = 'retrying' THEN 1 ELSE 0 END,
  CASE WHEN state = 'quarantined' THEN 1 ELSE 0 END
FROM (
  -- A failure lasts once its delay has reached the cap, which takes 10 attempts and 511 seconds. The commits of a busy
  -- owner restart its attempts, so there the age of the first unhandled record decides.
  SELECT f.*,
    CASE
      WHEN f.state <> 'retrying' THEN NULL
      WHEN f.attempts >= 10 THEN CASE WHEN f.first_at < pg_catalog.now() - interval '511 seconds' THEN f.first_at ELSE pg_catalog.now() - interval '511 seconds' END
      WHEN f.last_at > f.first_at AND f.last_at >= pg_catalog.now() - interval '1800 seconds' AND GREATEST(f.first_at, f.created_at) <= pg_catalog.now() - interval '511 seconds'
        THEN GREATEST(f.first_at, f.created_at)
    END AS lasts_since
  FROM (
    SELECT m.*, pg_catalog.to_timestamp(m.fence / 1e6) AS created_at,
      CASE
        WHEN m.event_store <> 'countersign:feeds' THEN m.since
        WHEN m.through >= m.position OR m.closed = 2 THEN pg_catalog.to_timestamp(COALESCE(c.erased_at, c.closed_at) / 1e6)
        ELSE pg_catalog.to_timestamp(CASE m.mode WHEN 1 THEN h.committed_at ELSE n.committed_at END / 1e6)
      END AS first_at,
      pg_catalog.to_timestamp(COALESCE(c.erased_at, c.closed_at, l.committed_at, n.committed_at) / 1e6) AS last_at
    FROM (
      SELECT p.*, o.fence, w.owner_key, w.mode, w.position, w.closed,
        CASE WHEN pg_catalog.substr(o.name, 1, 11) = 'projection/' THEN GREATEST(COALESCE(k.through, 0), COALESCE(g.through, 0)) ELSE GREATEST(w.position, 1) - 1 END AS through
      FROM {s}.stuck_partitions p
      JOIN {s}.observers o ON o.event_store = p.event_store AND o.namespace = p.namespace AND o.sequence = p.sequence AND o.name = p.observer
      LEFT JOIN {s}.owners w ON p.event_store = 'countersign:feeds' AND w.owner_id = p.source
      LEFT JOIN {s}.checkpoints k ON k.projection = pg_catalog.substr(o.name, 12) AND k.owner_id = w.owner_id
      LEFT JOIN {s}.paged_checkpoints g ON g.projection = pg_catalog.substr(o.name, 12) AND g.owner_id = w.owner_id AND g.observer_key = o.observer_key
    ) m
    LEFT JOIN {s}.history h ON h.owner_key = m.owner_key AND h.position = m.through + 1
    LEFT JOIN {s}.history l ON l.owner_key = m.owner_key AND l.position = m.position
    LEFT JOIN {s}.snapshots n ON n.owner_key = m.owner_key
    LEFT JOIN {s}.closed_owners c ON c.owner_key = m.owner_key
  ) f
) p
UNION ALL
SELECT
  -- The first fence of an observer is the time of its creation.
  'observer',
  b.name,
  'behind',
  CASE WHEN b.at IS NOT NULL THEN LEAST(pg_catalog.to_timestamp(GREATEST(b.at, b.fence) / 1e6), pg_catalog.now()) END,
  NULL::timestamptz,
  NULL::timestamptz,
  NULL::bigint,
  NULL::text,
  CASE WHEN b.holder IS NOT NULL AND pg_catalog.to_timestamp(b.lease_until / 1e6) > pg_catalog.now() THEN 'runner ' || b.holder || ' catches up' ELSE 'no runner holds it' END,
  NULL::text,
  CASE WHEN b.at IS NOT NULL THEN LEAST(pg_catalog.to_timestamp(GREATEST(b.at, b.fence) / 1e6), pg_catalog.now()) END,
  b.name,
  NULL::text,
  NULL::timestamptz,
  b.namespace,
  b.lag,
  0,
  0,
  0
FROM (
  -- The time of a replay is not stored.
  SELECT o.name, o.holder, o.lease_until, o.fence, o.namespace, s.next - o.next AS lag,
    CASE WHEN o.next < o.replay_before OR pg_catalog.to_timestamp(e.occurred / 1e6) > pg_catalog.now() THEN o.lease_until ELSE e.occurred END AS at
  FROM {s}.observers o
  JOIN {s}.sequences s ON s.event_store = o.event_store AND s.namespace = o.namespace AND s.name = o.sequence
  JOIN {s}.events e ON e.sequence_key = s.sequence_key AND e.number = o.next
  UNION ALL
  -- Readers of the feed: of each owner that has moved, the first record that they have not seen.
  SELECT m.name, m.holder, m.lease_until, m.fence, NULL,
    -- Only readers give numbers to owners, so the others count too.
    COALESCE((SELECT max(s.next) - m.followed FROM {s}.sequences s WHERE s.event_store = 'countersign:feeds' AND s.namespace = 'owners' AND s.next > m.followed), 0)
      + (SELECT count(*) FROM {s}.owners WHERE moved = 1),
    min(CASE
    WHEN m.followed < m.replay_before THEN m.lease_until
    WHEN m.is_aside THEN NULL
    WHEN m.through >= m.position OR m.closed = 2 THEN COALESCE(c.erased_at, c.closed_at)
    WHEN m.mode = 1 THEN h.committed_at
    WHEN m.position > m.through + 1 AND m.lease_until < n.committed_at THEN m.lease_until
    ELSE n.committed_at
  END)
  FROM (
    SELECT o.name, o.holder, o.lease_until, o.fence, o.replay_before, o.followed, w.owner_key, w.mode, w.position, w.closed,
      a.source IS NOT NULL AS is_aside,
      GREATEST(
        CASE WHEN COALESCE(w.number, 0) <= o.followed THEN w.listed WHEN o.projection IS NULL THEN GREATEST(w.listed, 1) - 1 ELSE 0 END,
        COALESCE(k.through, 0),
        COALESCE(g.through, 0)
      ) AS through
    FROM (
      SELECT observer_key, name, holder, lease_until, fence, replay_before,
        GREATEST(next, COALESCE(paged_next, 1) - 1) AS followed,
        CASE WHEN pg_catalog.substr(name, 1, 11) = 'projection/' THEN pg_catalog.substr(name, 12) END AS projection
      FROM {s}.observers WHERE event_store = 'countersign:feeds' AND namespace = 'owners'
    ) o
    -- As in status, the first hundred with a number and without one are looked at.
    CROSS JOIN LATERAL (
      SELECT owner_key FROM (SELECT owner_key FROM {s}.owners WHERE moved = 1 ORDER BY owner_key LIMIT 100) unlisted
      UNION
      SELECT owner_key FROM (SELECT owner_key FROM {s}.owners WHERE number > o.followed ORDER BY number LIMIT 100) listed
    ) sampled
    JOIN {s}.owners w ON w.owner_key = sampled.owner_key
    LEFT JOIN {s}.checkpoints k ON k.projection = o.projection AND k.owner_id = w.owner_id
    LEFT JOIN {s}.paged_checkpoints g ON g.projection = o.projection AND g.owner_id = w.owner_id AND g.observer_key = o.observer_key
    LEFT JOIN {s}.observer_partitions a ON a.observer_key = o.observer_key AND a.source = w.owner_id
  ) m
  LEFT JOIN {s}.history h ON h.owner_key = m.owner_key AND h.position = m.through + 1
  LEFT JOIN {s}.snapshots n ON n.owner_key = m.owner_key
  LEFT JOIN {s}.closed_owners c ON c.owner_key = m.owner_key
  GROUP BY m.name, m.holder, m.lease_until, m.fence, m.followed
) b
UNION ALL
SELECT
  'schedule',
  c.schedule_id,
  CASE WHEN c.last_error IS NULL THEN 'due' ELSE 'failing' END,
  COALESCE(c.tick, pg_catalog.to_timestamp(c.through / 1e6)),
  NULL::timestamptz,
  CASE WHEN c.last_error IS NOT NULL THEN pg_catalog.to_timestamp(c.through / 1e6) END,
  NULL::bigint,
  c.last_error,
  CASE WHEN c.last_error IS NULL THEN 'no worker has recorded its tick' ELSE 'it records no jobs' END,
  NULL::text,
  c.tick,
  c.schedule_id,
  NULL::text,
  NULL::timestamptz,
  q.namespace,
  CASE WHEN c.tick IS NOT NULL THEN 1 ELSE 0 END,
  0,
  0,
  CASE WHEN c.last_error IS NOT NULL THEN 1 ELSE 0 END
FROM (
  SELECT queue_key, schedule_id, through, last_error,
    CASE WHEN wake_at > through AND pg_catalog.to_timestamp(wake_at / 1e6) <= pg_catalog.now() THEN pg_catalog.to_timestamp(wake_at / 1e6) END AS tick
  FROM {s}.schedules
) c
LEFT JOIN {s}.queues q ON q.queue_key = c.queue_key AND q.application = 0
WHERE c.tick IS NOT NULL OR c.last_error IS NOT NULL;

ALTER TABLE {s}.new_jobs ADD COLUMN meta text;
COMMENT ON COLUMN {s}.new_jobs.meta IS 'small values that follow the work, as a query string';
