ALTER TABLE {p}queue_triggers ADD COLUMN last_turn INTEGER /* a hint for claims: when one has last served the queue while others waited, like the number of a job */;

CREATE TABLE {p}dead_letters (
  -- Messages that could not be handled, and that their broker does not keep, or may delete. Their content is in dead_letter_parts.
  message_key    TEXT NOT NULL, -- as in evidence and refused_deliveries
  letter_id      TEXT NOT NULL, -- a hash of the content without its headers
  message_id     TEXT NOT NULL, -- the message's key, or without one the broker's id
  delivery       TEXT NOT NULL, -- the broker's id
  reason         TEXT, -- why it was given up
  schema_version INTEGER NOT NULL, -- of the message
  published_at   INTEGER, -- Unix time in µs
  body_size      INTEGER NOT NULL, -- in bytes
  stored_size    INTEGER NOT NULL, -- how many bytes of the content are stored. It is whole if that is more than body_size
  kept_at        INTEGER NOT NULL, -- when it came last. Unix time in µs
  expires_at     INTEGER, -- when the letter can be deleted; null is never. Unix time in µs
  provisional    INTEGER, -- 1 if the broker was asked to deliver it again. Then the row does not count once the message is handled, and is deleted later
  handler        TEXT, -- of ack.Once, if the letter is provisional
  payload_sum    BLOB NOT NULL, -- the SHA-256 of the message's payload, like body_sum in answers
  order_key      TEXT, -- of the message
  PRIMARY KEY (message_key, letter_id)
) STRICT, WITHOUT ROWID;
CREATE INDEX {p}dead_letters_message ON {p}dead_letters (message_id, message_key, letter_id);
CREATE INDEX {p}dead_letters_expires ON {p}dead_letters (expires_at, message_key, letter_id) WHERE expires_at IS NOT NULL;
CREATE INDEX {p}dead_letters_provisional ON {p}dead_letters (provisional, message_key, letter_id) WHERE provisional IS NOT NULL;
CREATE INDEX {p}dead_letters_order ON {p}dead_letters (order_key, message_key, letter_id) WHERE order_key IS NOT NULL;

CREATE TABLE {p}dead_letter_parts (
  -- The content of dead_letters, in pieces: the body, and then JSON with the subject, the keys and the headers in base64. It can have personal data.
  message_key TEXT NOT NULL, -- as in dead_letters
  letter_id   TEXT NOT NULL,
  start       INTEGER NOT NULL, -- the position of the first byte in the content, from 0
  bytes       BLOB NOT NULL,
  PRIMARY KEY (message_key, letter_id, start)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}failed_attempts (
  -- How often the handler of a message has failed. A row does not count once the message has an answer, and is deleted later.
  handler    TEXT NOT NULL, -- as in answers
  message_id TEXT NOT NULL,
  attempts   INTEGER NOT NULL, -- how many have failed, in all processes
  reason     TEXT, -- of the latest failure
  first_at   INTEGER NOT NULL, -- Unix time in µs
  last_at    INTEGER NOT NULL, -- Unix time in µs
  PRIMARY KEY (handler, message_id)
) STRICT, WITHOUT ROWID;
CREATE INDEX {p}failed_attempts_message ON {p}failed_attempts (message_id, handler);

DROP VIEW IF EXISTS {p}unfinished_work;
CREATE VIEW {p}unfinished_work AS
  -- Everything that waits, is in progress, or needs an operator, and why. stopped_at is about when it failed last. waiting_since is when it could first have run, or when a job that keeps failing failed first, and null if it is not due. place is its trigger, kind of effects, gate, observer or schedule. wait_reason is why a job waits, and failing_since is its first failure: both are null for other kinds.
SELECT
  'job' AS kind,
  j.trigger_id || '/' || j.idempotency_id AS name,
  CASE WHEN j.phase = 3 THEN 'claimed' WHEN j.phase = 5 THEN 'quarantined' WHEN j.is_held THEN 'held' ELSE 'waiting' END AS state,
  strftime('%Y-%m-%d %H:%M:%f', CASE WHEN j.not_before > j.recorded_at AND j.not_before <= j.now THEN j.not_before ELSE j.recorded_at END / 1000 / 1e3, 'unixepoch') AS since,
  strftime('%Y-%m-%d %H:%M:%f', j.due / 1000 / 1e3, 'unixepoch') AS next_attempt_at,
  strftime('%Y-%m-%d %H:%M:%f', j.ended_at / 1000 / 1e3, 'unixepoch') AS stopped_at,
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
  -- A job's id is a SHA-256, which SQLite can't compute, and to look for it takes long. The view jobs has it.
  NULL AS subject,
  strftime('%Y-%m-%d %H:%M:%f', COALESCE(min(j.due_since, j.failing_at), j.due_since, j.failing_at) / 1000 / 1e3, 'unixepoch') AS waiting_since,
  j.trigger_id AS place,
  j.wait_reason,
  strftime('%Y-%m-%d %H:%M:%f', j.failing_at / 1000 / 1e3, 'unixepoch') AS failing_since
FROM (
  SELECT r.*,
    CASE WHEN max(r.due, COALESCE(r.turn, 0), r.first_recorded_at) <= r.now AND r.due IS NOT NULL
      THEN max(r.due, COALESCE(r.turn, 0), r.first_recorded_at)
    END AS due_since,
    CASE WHEN r.wait_reason = 'retrying' OR (r.phase = 3 AND r.is_repeated) THEN COALESCE(
      r.first_failed_at,
      -- Older releases don't store the first failure.
      CASE WHEN r.epoch = r.attempt THEN max(r.recorded_at, COALESCE(r.not_before, 0)) ELSE min(COALESCE(r.due_at, r.now), r.now) END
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
      SELECT
        t.paused_by, t.rate_count, t.is_limited, t.now,
        o.trigger_id, o.idempotency_id, o.phase, o.recorded_at, o.not_before, o.due_at, o.ended_at, o.given_up_at,
        o.attempt, o.epoch, o.failed, o.last_error, o.worker,
        CASE o.phase WHEN 3 THEN o.at ELSE o.due_at END AS due,
        o.phase = 2 AND o.at > t.now AS is_later,
        o.phase = 2 AND json_extract(CAST(o.acts AS TEXT), '$.HeldSince') IS NOT NULL AS is_held,
        json_extract(CAST(o.acts AS TEXT), '$.HeldSince') IS NOT NULL AS has_hold,
        json_type(CAST(o.acts AS TEXT), '$.Failures') IS NOT NULL AS has_failures,
        o.attempt - COALESCE(json_extract(CAST(o.acts AS TEXT), '$.Uncounted'), 0) AS counted,
        -- SQLite would round these times to milliseconds, so their fractions are read apart.
        strftime('%s', substr(json_extract(CAST(o.acts AS TEXT), '$.FailingSince'), 1, 19) || ltrim(substr(json_extract(CAST(o.acts AS TEXT), '$.FailingSince'), 20), '.0123456789')) * 1000000
          + CAST(round(CAST('0' || substr(json_extract(CAST(o.acts AS TEXT), '$.FailingSince'), 20) AS REAL) * 1e6) AS INTEGER) AS first_failed_at,
        COALESCE(strftime('%s', substr(json_extract(CAST(o.acts AS TEXT), '$.FirstRecordedAt'), 1, 19) || ltrim(substr(json_extract(CAST(o.acts AS TEXT), '$.FirstRecordedAt'), 20), '.0123456789')) * 1000000
          + CAST(round(CAST('0' || substr(json_extract(CAST(o.acts AS TEXT), '$.FirstRecordedAt'), 20) AS REAL) * 1e6) AS INTEGER), o.recorded_at) AS first_recorded_at,
        -- Older releases store only words for what a flow waits for, and nothing for the sleep of a job.
        COALESCE(json_extract(CAST(o.acts AS TEXT), '$.Wait'), CASE
          WHEN json_extract(CAST(o.acts AS TEXT), '$.WaitsFor') IS NULL THEN CASE
            WHEN o.epoch > 0 AND o.postponed = 0 AND o.failed = 0 AND json_extract(CAST(o.acts AS TEXT), '$.FailingSince') IS NULL THEN 'sleeping'
          END
          WHEN json_extract(CAST(o.acts AS TEXT), '$.WaitsFor') LIKE 'the end of the sleep%' THEN 'sleeping'
          WHEN json_extract(CAST(o.acts AS TEXT), '$.WaitsFor') LIKE 'signal %' THEN 'awaiting_signal'
          WHEN json_extract(CAST(o.acts AS TEXT), '$.WaitsFor') LIKE 'the child%' THEN 'awaiting_children'
          WHEN json_extract(CAST(o.acts AS TEXT), '$.WaitsFor') LIKE 'the end of its %' THEN 'awaiting_children'
          WHEN json_extract(CAST(o.acts AS TEXT), '$.WaitsFor') LIKE 'a call that is in doubt%' THEN 'in_doubt'
          WHEN json_extract(CAST(o.acts AS TEXT), '$.WaitsFor') LIKE 'the next attempt%' THEN 'retrying'
          WHEN json_extract(CAST(o.acts AS TEXT), '$.WaitsFor') LIKE 'its next run%' THEN 'retrying'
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
                  COALESCE(rate_burst, max(1, min(rate_count * 50000000 / rate_period, rate_count / 20))) AS size,
                  CASE WHEN rate_burst IS NULL THEN max(1, min(rate_count * 50000000 / rate_period, rate_count / 20)) - 1 ELSE 0 END AS smoothing,
                  CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER) * 1000 + 999 AS now
                FROM {p}queue_triggers
                WHERE rate_count > 0 AND rate_period > 0 AND rate_at IS NOT NULL AND NULLIF(paused_by, 'countersign.flow') IS NULL
              ) b
            ) l
            WHERE l.now < l.next_start OR (
              l.now < l.next_start + max(30000000, min(l.rate_period / l.rate_count / 1000, 300000000))
              AND max(l.live_leases, 1) > (
                SELECT count(*) FROM {p}occurrences running INDEXED BY {p}occurrences_agenda
                WHERE running.queue_key = l.queue_key AND running.trigger_id = l.trigger_id AND running.phase = 3 AND running.at > l.now
              )
            )
          ) AS is_limited
        -- SQLite's clock has milliseconds, so now is the last µs of one.
        FROM (SELECT CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER) * 1000 + 999 AS now) clock
        CROSS JOIN {p}queue_triggers t
        -- Compensations share the rate limit of the jobs that they give up.
        LEFT JOIN {p}queue_triggers compensated ON t.trigger_id LIKE '%:give-up' AND compensated.rate_count > 0
          AND compensated.queue_key = t.queue_key AND compensated.trigger_id = substr(t.trigger_id, 1, max(length(t.trigger_id) - 8, 0))
      ) t
      -- CROSS JOIN keeps this order, and INDEXED BY the index that finds the unfinished jobs.
      CROSS JOIN {p}occurrences o INDEXED BY {p}occurrences_agenda
        ON o.queue_key = t.queue_key AND o.trigger_id = t.trigger_id AND o.phase IN (1, 2, 3, 5)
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
  CASE WHEN strftime('%Y-%m-%d %H:%M:%f', max(e.committed_at, COALESCE(e.not_before, e.committed_at)) / 1000 / 1e3, 'unixepoch') <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN strftime('%Y-%m-%d %H:%M:%f', max(e.committed_at, COALESCE(e.not_before, e.committed_at)) / 1000 / 1e3, 'unixepoch') ELSE p.since END,
  p.next_attempt_at,
  p.parked_at,
  p.attempts,
  p.last_error,
  CASE
    WHEN p.state = 'parked' THEN 'an operator must retry or skip it'
    WHEN p.state = 'delayed' AND p.next_attempt_at > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN 'its time has not come'
    WHEN p.waits_for IS NOT NULL THEN 'it waits for effect ' || p.waits_for
    WHEN p.relay IS NOT NULL AND p.next_attempt_at > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN 'relay ' || p.relay || ' publishes it'
    WHEN p.last_error IS NOT NULL THEN 'it has failed, and is tried again'
    ELSE 'no relay has claimed it'
  END,
  p.subject,
  CASE WHEN p.state <> 'parked' AND p.waits_for IS NULL AND strftime('%Y-%m-%d %H:%M:%f', max(e.committed_at, COALESCE(e.not_before, 0), COALESCE(k.resolved_at, 0)) / 1000 / 1e3, 'unixepoch') <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN strftime('%Y-%m-%d %H:%M:%f', max(e.committed_at, COALESCE(e.not_before, 0), COALESCE(k.resolved_at, 0)) / 1000 / 1e3, 'unixepoch') END,
  p.kind,
  NULL,
  NULL
FROM {p}pending_effects p
CROSS JOIN {p}owners w ON w.owner_id = p.owner
CROSS JOIN {p}outbox e ON e.owner_key = w.owner_key AND e.effect_id = p.effect
LEFT JOIN {p}parked_effects k ON k.owner_key = e.owner_key AND k.effect_id = e.effect_id
UNION ALL
SELECT
  'delivery',
  d.message,
  d.state,
  d.received_at,
  NULL,
  CASE WHEN d.state IN ('effect_indeterminate', 'terminal_failure') THEN COALESCE(d.reserved_at, d.received_at) END,
  d.attempts,
  d.reason,
  CASE
    WHEN d.state = 'effect_indeterminate' THEN 'nobody knows whether it had its effect'
    WHEN d.state = 'terminal_failure' THEN 'it was given up'
    WHEN d.state = 'pending_effect' THEN 'a relay must publish its effect'
    WHEN d.worker IS NOT NULL AND d.lease_until > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN 'worker ' || d.worker || ' handles it'
    WHEN json_extract(v.record, '$.unanswered') IS NOT NULL AND json_extract(v.record, '$.terms.effect') IN ('external_with_key', 'external_without_lookup')
      THEN 'nobody knows whether it had its effect'
    ELSE 'the broker must deliver it again'
  END,
  d.subject,
  CASE
    WHEN d.state = 'effect_indeterminate' THEN COALESCE(strftime('%Y-%m-%d %H:%M:%f', json_extract(v.record, '$.attempted_at')), d.received_at)
    WHEN d.state = 'effect_confirmed' AND d.reference IS NULL THEN d.evidenced_at
    WHEN d.state = 'terminal_failure' OR d.reference IS NOT NULL OR d.lease_until > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN NULL
    ELSE COALESCE(d.lease_until, d.reserved_at, d.received_at)
  END,
  substr(d.message, 1, max(instr(d.message, ':') - 1, 0)),
  NULL,
  NULL
FROM {p}deliveries d
JOIN {p}evidence v ON v.message_key = d.message
WHERE d.state IN ('received', 'reserved', 'pending_effect', 'effect_indeterminate', 'effect_confirmed', 'terminal_failure')
  -- A job's call that has certainly failed waits for nothing.
  AND NOT (substr(d.message, 1, max(instr(d.message, ':') - 1, 0)) = 'countersign.call' AND d.state IN ('received', 'reserved') AND json_extract(v.record, '$.unanswered') IS NULL)
UNION ALL
SELECT
  'delivery',
  r.message_key,
  'refused',
  strftime('%Y-%m-%d %H:%M:%f', r.first_at / 1000 / 1e3, 'unixepoch'),
  NULL,
  strftime('%Y-%m-%d %H:%M:%f', r.last_at / 1000 / 1e3, 'unixepoch'),
  r.count,
  COALESCE(r.reason, r.refusal),
  'it was refused',
  CASE WHEN r.message_key NOT GLOB '*[^-A-Za-z0-9_.~$&+=:@/]*' THEN 'delivery/' || replace(r.message_key, '/', '%2F') END,
  NULL,
  substr(r.message_key, 1, max(instr(r.message_key, ':') - 1, 0)),
  NULL,
  NULL
FROM {p}refused_deliveries r
UNION ALL
SELECT
  'delivery',
  f.handler || ':' || f.message_id,
  'failing',
  strftime('%Y-%m-%d %H:%M:%f', f.first_at / 1000 / 1e3, 'unixepoch'),
  NULL,
  strftime('%Y-%m-%d %H:%M:%f', f.last_at / 1000 / 1e3, 'unixepoch'),
  f.attempts,
  f.reason,
  'its handler has failed, and the broker must deliver it again',
  CASE WHEN f.handler || f.message_id NOT GLOB '*[^-A-Za-z0-9_.~$&+=:@]*' THEN 'message/' || f.handler || '/' || f.message_id END,
  strftime('%Y-%m-%d %H:%M:%f', f.last_at / 1000 / 1e3, 'unixepoch'),
  f.handler,
  NULL,
  NULL
FROM {p}failed_attempts f
WHERE NOT EXISTS (SELECT 1 FROM {p}answers a WHERE a.handler = f.handler AND a.message_id = f.message_id)
  -- This row says up to when answers were pruned.
  AND NOT EXISTS (SELECT 1 FROM {p}answers a WHERE a.handler = f.handler AND a.message_id = '' AND a.published_at >= f.last_at)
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
  CASE WHEN state <> 'quarantined' AND retry_at <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN retry_at END,
  observer,
  NULL,
  NULL
FROM {p}stuck_partitions
UNION ALL
SELECT
  -- The first fence of an observer is the time of its creation.
  'observer',
  b.name,
  'behind',
  CASE WHEN b.at IS NOT NULL THEN min(strftime('%Y-%m-%d %H:%M:%f', max(b.at, b.fence) / 1000 / 1e3, 'unixepoch'), strftime('%Y-%m-%d %H:%M:%f', 'now')) END,
  NULL,
  NULL,
  NULL,
  NULL,
  CASE WHEN b.holder IS NOT NULL AND strftime('%Y-%m-%d %H:%M:%f', b.lease_until / 1000 / 1e3, 'unixepoch') > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN 'runner ' || b.holder || ' catches up' ELSE 'no runner holds it' END,
  NULL,
  CASE WHEN b.at IS NOT NULL THEN min(strftime('%Y-%m-%d %H:%M:%f', max(b.at, b.fence) / 1000 / 1e3, 'unixepoch'), strftime('%Y-%m-%d %H:%M:%f', 'now')) END,
  b.name,
  NULL,
  NULL
FROM (
  -- The time of a replay is not stored.
  SELECT o.name, o.holder, o.lease_until, o.fence,
    CASE WHEN o.next < o.replay_before OR strftime('%Y-%m-%d %H:%M:%f', e.occurred / 1000 / 1e3, 'unixepoch') > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN o.lease_until ELSE e.occurred END AS at
  FROM {p}observers o
  CROSS JOIN {p}sequences s ON s.event_store = o.event_store AND s.namespace = o.namespace AND s.name = o.sequence
  CROSS JOIN {p}events e ON e.sequence_key = s.sequence_key AND e.number = o.next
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
      max(
        CASE WHEN COALESCE(w.number, 0) <= o.followed THEN w.listed WHEN o.projection IS NULL THEN max(w.listed, 1) - 1 ELSE 0 END,
        COALESCE(k.through, 0),
        COALESCE(g.through, 0)
      ) AS through
    FROM (
      SELECT observer_key, name, holder, lease_until, fence, replay_before,
        max(next, COALESCE(paged_next, 1) - 1) AS followed,
        CASE WHEN substr(name, 1, 11) = 'projection/' THEN substr(name, 12) END AS projection
      FROM {p}observers WHERE event_store = 'countersign:feeds' AND namespace = 'owners'
    ) o
    -- As in status, the first hundred with a number and without one are looked at.
    CROSS JOIN {p}owners w ON w.owner_key IN (
      SELECT owner_key FROM (SELECT owner_key FROM {p}owners WHERE moved = 1 ORDER BY owner_key LIMIT 100) unlisted
      UNION
      SELECT owner_key FROM (SELECT owner_key FROM {p}owners WHERE number > o.followed ORDER BY number LIMIT 100) listed
    )
    LEFT JOIN {p}checkpoints k ON k.projection = o.projection AND k.owner_id = w.owner_id
    LEFT JOIN {p}paged_checkpoints g ON g.projection = o.projection AND g.owner_id = w.owner_id AND g.observer_key = o.observer_key
    LEFT JOIN {p}observer_partitions a ON a.observer_key = o.observer_key AND a.source = w.owner_id
  ) m
  LEFT JOIN {p}history h ON h.owner_key = m.owner_key AND h.position = m.through + 1
  LEFT JOIN {p}snapshots n ON n.owner_key = m.owner_key
  LEFT JOIN {p}closed_owners c ON c.owner_key = m.owner_key
  GROUP BY m.name, m.holder, m.lease_until, m.fence
) b
UNION ALL
SELECT
  'schedule',
  c.schedule_id,
  CASE WHEN c.last_error IS NULL THEN 'due' ELSE 'failing' END,
  COALESCE(c.tick, strftime('%Y-%m-%d %H:%M:%f', c.through / 1000 / 1e3, 'unixepoch')),
  NULL,
  CASE WHEN c.last_error IS NOT NULL THEN strftime('%Y-%m-%d %H:%M:%f', c.through / 1000 / 1e3, 'unixepoch') END,
  NULL,
  c.last_error,
  CASE WHEN c.last_error IS NULL THEN 'no worker has recorded its tick' ELSE 'it records no jobs' END,
  NULL,
  c.tick,
  c.schedule_id,
  NULL,
  NULL
FROM (
  SELECT schedule_id, through, last_error,
    CASE WHEN wake_at > through AND strftime('%Y-%m-%d %H:%M:%f', wake_at / 1000 / 1e3, 'unixepoch') <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN strftime('%Y-%m-%d %H:%M:%f', wake_at / 1000 / 1e3, 'unixepoch') END AS tick
  FROM {p}schedules
) c
WHERE c.tick IS NOT NULL OR c.last_error IS NOT NULL;

ALTER TABLE {p}occurrence_ids ADD COLUMN is_generated INTEGER /* 1 if the library has made the id up. Then pruning deletes this row and the job */;
