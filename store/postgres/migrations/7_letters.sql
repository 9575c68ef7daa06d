ALTER TABLE {s}.queue_triggers ADD COLUMN last_turn bigint;
COMMENT ON COLUMN {s}.queue_triggers.last_turn IS 'a hint for claims: when one has last served the queue while others waited, like the number of a job';

CREATE TABLE {s}.dead_letters (
  message_key    text COLLATE "C" NOT NULL,
  letter_id      text COLLATE "C" NOT NULL,
  message_id     text COLLATE "C" NOT NULL,
  delivery       text COLLATE "C" NOT NULL,
  reason         text COLLATE "C",
  schema_version bigint NOT NULL,
  published_at   bigint,
  body_size      bigint NOT NULL,
  stored_size    bigint NOT NULL,
  kept_at        bigint NOT NULL,
  expires_at     bigint,
  provisional    bigint,
  handler        text COLLATE "C",
  payload_sum    bytea NOT NULL,
  order_key      text COLLATE "C",
  PRIMARY KEY (message_key, letter_id)
);
CREATE INDEX dead_letters_message ON {s}.dead_letters (message_id, message_key, letter_id);
CREATE INDEX dead_letters_expires ON {s}.dead_letters (expires_at, message_key, letter_id) WHERE expires_at IS NOT NULL;
CREATE INDEX dead_letters_provisional ON {s}.dead_letters (provisional, message_key, letter_id) WHERE provisional IS NOT NULL;
CREATE INDEX dead_letters_order ON {s}.dead_letters (order_key, message_key, letter_id) WHERE order_key IS NOT NULL;
COMMENT ON TABLE {s}.dead_letters IS 'Messages that could not be handled, and that their broker does not keep, or may delete. Their content is in dead_letter_parts.';
COMMENT ON COLUMN {s}.dead_letters.message_key IS 'as in evidence and refused_deliveries';
COMMENT ON COLUMN {s}.dead_letters.letter_id IS 'a hash of the content without its headers';
COMMENT ON COLUMN {s}.dead_letters.message_id IS 'the message''s key, or without one the broker''s id';
COMMENT ON COLUMN {s}.dead_letters.delivery IS 'the broker''s id';
COMMENT ON COLUMN {s}.dead_letters.reason IS 'why it was given up';
COMMENT ON COLUMN {s}.dead_letters.schema_version IS 'of the message';
COMMENT ON COLUMN {s}.dead_letters.published_at IS 'Unix time in µs';
COMMENT ON COLUMN {s}.dead_letters.body_size IS 'in bytes';
COMMENT ON COLUMN {s}.dead_letters.stored_size IS 'how many bytes of the content are stored. It is whole if that is more than body_size';
COMMENT ON COLUMN {s}.dead_letters.kept_at IS 'when it came last. Unix time in µs';
COMMENT ON COLUMN {s}.dead_letters.expires_at IS 'when the letter can be deleted; null is never. Unix time in µs';
COMMENT ON COLUMN {s}.dead_letters.provisional IS '1 if the broker was asked to deliver it again. Then the row does not count once the message is handled, and is deleted later';
COMMENT ON COLUMN {s}.dead_letters.handler IS 'of ack.Once, if the letter is provisional';
COMMENT ON COLUMN {s}.dead_letters.payload_sum IS 'the SHA-256 of the message''s payload, like body_sum in answers';
COMMENT ON COLUMN {s}.dead_letters.order_key IS 'of the message';

CREATE TABLE {s}.dead_letter_parts (
  message_key text COLLATE "C" NOT NULL,
  letter_id   text COLLATE "C" NOT NULL,
  start       bigint NOT NULL,
  bytes       bytea NOT NULL,
  PRIMARY KEY (message_key, letter_id, start)
);
COMMENT ON TABLE {s}.dead_letter_parts IS 'The content of dead_letters, in pieces: the body, and then JSON with the subject, the keys and the headers in base64. It can have personal data.';
COMMENT ON COLUMN {s}.dead_letter_parts.message_key IS 'as in dead_letters';
COMMENT ON COLUMN {s}.dead_letter_parts.start IS 'the position of the first byte in the content, from 0';

CREATE TABLE {s}.failed_attempts (
  handler    text COLLATE "C" NOT NULL,
  message_id text COLLATE "C" NOT NULL,
  attempts   bigint NOT NULL,
  reason     text COLLATE "C",
  first_at   bigint NOT NULL,
  last_at    bigint NOT NULL,
  PRIMARY KEY (handler, message_id)
);
CREATE INDEX failed_attempts_message ON {s}.failed_attempts (message_id, handler);
COMMENT ON TABLE {s}.failed_attempts IS 'How often the handler of a message has failed. A row does not count once the message has an answer, and is deleted later.';
COMMENT ON COLUMN {s}.failed_attempts.handler IS 'as in answers';
COMMENT ON COLUMN {s}.failed_attempts.attempts IS 'how many have failed, in all processes';
COMMENT ON COLUMN {s}.failed_attempts.reason IS 'of the latest failure';
COMMENT ON COLUMN {s}.failed_attempts.first_at IS 'Unix time in µs';
COMMENT ON COLUMN {s}.failed_attempts.last_at IS 'Unix time in µs';

-- The new tables get the privileges of old ones, because the application may have another role than the migration. The content of
-- letters gets those of answers, and not of the ledger: a role that may read the ledger sees no bodies.
DO $$
DECLARE
  granted record;
BEGIN
  FOR granted IN
    SELECT t.added, a.privilege_type, CASE WHEN a.grantee = 0 THEN 'PUBLIC' ELSE a.grantee::pg_catalog.regrole::text END AS grantee
    FROM (VALUES
      ('{s}.dead_letters', '{s}.refused_deliveries'), ('{s}.failed_attempts', '{s}.refused_deliveries'), ('{s}.dead_letter_parts', '{s}.answers')
    ) AS t (added, model)
    JOIN pg_catalog.pg_class c ON c.oid = t.model::pg_catalog.regclass
    CROSS JOIN pg_catalog.aclexplode(COALESCE(c.relacl, pg_catalog.acldefault('r', c.relowner))) a
    WHERE a.grantee <> (SELECT relowner FROM pg_catalog.pg_class WHERE oid = '{s}.dead_letters'::pg_catalog.regclass)
  LOOP
    EXECUTE pg_catalog.format('GRANT %s ON %s TO %s', granted.privilege_type, granted.added, granted.grantee);
  END LOOP;
END $$;

CREATE OR REPLACE VIEW {s}.unfinished_work AS
SELECT
  'job' AS kind,
  j.trigger_id || '/' || j.idempotency_id AS name,
  CASE WHEN j.phase = 3 THEN 'claimed' WHEN j.phase = 5 THEN 'quarantined' WHEN j.is_held THEN 'held' ELSE 'waiting' END AS state,
  pg_catalog.to_timestamp(CASE WHEN j.not_before > j.recorded_at AND j.not_before <= j.now THEN j.not_before ELSE j.recorded_at END / 1e6) AS since,
  pg_catalog.to_timestamp(j.due / 1e6) AS next_attempt_at,
  pg_catalog.to_timestamp(j.ended_at / 1e6) AS stopped_at,
  j.attempt AS attempts,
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
  pg_catalog.to_timestamp(j.failing_at / 1e6) AS failing_since
FROM (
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
        WHEN f.is_limited THEN 'rate_limited'
        ELSE 'due'
      END AS wait_reason,
      NOT f.has_hold AND (f.first_failed_at IS NOT NULL OR (f.epoch = f.attempt AND f.counted > 1 AND f.last_error IS NOT NULL AND NOT f.has_failures)) AS is_repeated
    FROM (
      -- Patterns read the JSON in acts, because a cast fails on an operator's reason that has U+0000.
      SELECT
        q.event_store, q.application, q.namespace, t.paused_by, t.rate_count, t.is_limited, t.now,
        o.trigger_id, o.idempotency_id, o.phase, o.recorded_at, o.not_before, o.due_at, o.ended_at, o.given_up_at,
        o.attempt, o.epoch, o.failed, o.last_error, o.worker,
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
    WHEN p.waits_for IS NOT NULL THEN 'it waits for effect ' || p.waits_for
    WHEN p.relay IS NOT NULL AND p.next_attempt_at > pg_catalog.now() THEN 'relay ' || p.relay || ' publishes it'
    WHEN p.last_error IS NOT NULL THEN 'it has failed, and is tried again'
    ELSE 'no relay has claimed it'
  END,
  p.subject,
  CASE WHEN p.state <> 'parked' AND p.waits_for IS NULL AND pg_catalog.to_timestamp(GREATEST(e.committed_at, COALESCE(e.not_before, 0), COALESCE(k.resolved_at, 0)) / 1e6) <= pg_catalog.now() THEN pg_catalog.to_timestamp(GREATEST(e.committed_at, COALESCE(e.not_before, 0), COALESCE(k.resolved_at, 0)) / 1e6) END,
  p.kind,
  NULL::text,
  NULL::timestamptz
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
    WHEN (v.record::json ->> 'unanswered') IS NOT NULL AND (v.record::json -> 'terms' ->> 'effect') IN ('external_with_key', 'external_without_lookup')
      THEN 'nobody knows whether it had its effect'
    ELSE 'the broker must deliver it again'
  END,
  d.subject,
  CASE
    WHEN d.state = 'effect_indeterminate' THEN COALESCE((v.record::json ->> 'attempted_at')::timestamptz, d.received_at)
    WHEN d.state = 'effect_confirmed' AND d.reference IS NULL THEN d.evidenced_at
    WHEN d.state = 'terminal_failure' OR d.reference IS NOT NULL OR d.lease_until > pg_catalog.now() THEN NULL
    ELSE COALESCE(d.lease_until, d.reserved_at, d.received_at)
  END,
  pg_catalog.left(d.message, GREATEST(pg_catalog.strpos(d.message, ':') - 1, 0)),
  NULL::text,
  NULL::timestamptz
FROM {s}.deliveries d
JOIN {s}.evidence v ON v.message_key = d.message
WHERE d.state IN ('received', 'reserved', 'pending_effect', 'effect_indeterminate', 'effect_confirmed', 'terminal_failure')
  -- A job's call that has certainly failed waits for nothing.
  AND NOT (pg_catalog.left(d.message, GREATEST(pg_catalog.strpos(d.message, ':') - 1, 0)) = 'countersign.call' AND d.state IN ('received', 'reserved') AND (v.record::json ->> 'unanswered') IS NULL)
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
  NULL::timestamptz
FROM {s}.refused_deliveries r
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
  NULL::timestamptz
FROM {s}.failed_attempts f
WHERE NOT EXISTS (SELECT 1 FROM {s}.answers a WHERE a.handler = f.handler AND a.message_id = f.message_id)
  -- This row says up to when answers were pruned.
  AND NOT EXISTS (SELECT 1 FROM {s}.answers a WHERE a.handler = f.handler AND a.message_id = '' AND a.published_at >= f.last_at)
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
  CASE WHEN state <> 'quarantined' AND retry_at <= pg_catalog.now() THEN retry_at END,
  observer,
  NULL::text,
  NULL::timestamptz
FROM {s}.stuck_partitions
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
  NULL::timestamptz
FROM (
  -- The time of a replay is not stored.
  SELECT o.name, o.holder, o.lease_until, o.fence,
    CASE WHEN o.next < o.replay_before OR pg_catalog.to_timestamp(e.occurred / 1e6) > pg_catalog.now() THEN o.lease_until ELSE e.occurred END AS at
  FROM {s}.observers o
  JOIN {s}.sequences s ON s.event_store = o.event_store AND s.namespace = o.namespace AND s.name = o.sequence
  JOIN {s}.events e ON e.sequence_key = s.sequence_key AND e.number = o.next
  UNION ALL
  -- Readers of the feed: of each owner that has moved, the first record that they have not seen.
  SELECT m.name, m.holder, m.lease_until, m.fence, min(CASE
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
  GROUP BY m.name, m.holder, m.lease_until, m.fence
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
  NULL::timestamptz
FROM (
  SELECT schedule_id, through, last_error,
    CASE WHEN wake_at > through AND pg_catalog.to_timestamp(wake_at / 1e6) <= pg_catalog.now() THEN pg_catalog.to_timestamp(wake_at / 1e6) END AS tick
  FROM {s}.schedules
) c
WHERE c.tick IS NOT NULL OR c.last_error IS NOT NULL;
COMMENT ON VIEW {s}.unfinished_work IS 'Everything that waits, is in progress, or needs an operator, and why. stopped_at is about when it failed last. waiting_since is when it could first have run, or when a job that keeps failing failed first, and null if it is not due. place is its trigger, kind of effects, gate, observer or schedule. wait_reason is why a job waits, and failing_since is its first failure: both are null for other kinds.';

-- This comes last, because its lock stops all recording until the commit.
ALTER TABLE {s}.occurrence_ids ADD COLUMN is_generated bigint;
COMMENT ON COLUMN {s}.occurrence_ids.is_generated IS '1 if the library has made the id up. Then pruning deletes this row and the job';
