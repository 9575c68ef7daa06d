-- This step begins the eighth format. Releases up to 0.13 would handle a message again whose id is only in message_ids.
CREATE TABLE {p}message_ids (
  -- The kinds of answered messages, and the ids that pruning has left in place of their answers.
  handler      TEXT NOT NULL,
  message_id   TEXT NOT NULL,
  answered_at  INTEGER NOT NULL, -- as in answers. Unix time in µs
  kind_sum     INTEGER, -- a hash of the message's kind
  keeps_id     INTEGER, -- 1 if the message had no time, so that pruning leaves its id
  body_sum     BLOB, -- SHA-256 of the message's body. Like the next two, it is set once pruning has deleted the answer
  refused      INTEGER, -- 1 if the handler has refused the message
  published_at INTEGER, -- Unix time in µs
  PRIMARY KEY (handler, message_id)
) STRICT, WITHOUT ROWID;

ALTER TABLE {p}dead_letters ADD COLUMN kind_sum INTEGER /* a hash of the message's kind, as in message_ids */;
ALTER TABLE {p}dead_letters ADD COLUMN pruning TEXT /* spared if the letter can be replayed at any age, and exposed if it is lost to the watermark of its handler */;
ALTER TABLE {p}refused_deliveries ADD COLUMN kind_sum INTEGER /* a hash of the message's kind, as in message_ids */;

-- The row of an owner becomes its queue entry and its lease.
ALTER TABLE {p}owners ADD COLUMN due_kind TEXT /* a colon, and the kind of its first queued effect; null if a relay could publish nothing */;
ALTER TABLE {p}owners ADD COLUMN due_at INTEGER /* when a relay can claim it: now, after a delay, or when the lease ends. Unix time in µs */;
ALTER TABLE {p}owners ADD COLUMN epoch INTEGER /* grows with each claim of a relay */;
ALTER TABLE {p}owners ADD COLUMN relay TEXT /* that holds the lease */;
ALTER TABLE {p}owners ADD COLUMN effect_id TEXT /* the first effect of the last lease */;
ALTER TABLE {p}owners ADD COLUMN attempts INTEGER /* to publish that effect */;
ALTER TABLE {p}owners ADD COLUMN last_error TEXT /* of that effect */;
ALTER TABLE {p}owners ADD COLUMN given INTEGER /* the last lease has effects up to this position */;
ALTER TABLE {p}owners ADD COLUMN through INTEGER /* effects up to this position may have been published */;
ALTER TABLE {p}owners ADD COLUMN held_at INTEGER /* the position of the parked message for which later ones wait. Only a key of sent messages has it: mode 3, or moved 2 */;
CREATE INDEX {p}owners_due ON {p}owners (due_kind, due_at, owner_key) WHERE due_kind IS NOT NULL AND due_at IS NOT NULL;

-- The leases that are in use keep their attempts. The backfill then fills in due_kind, and the timers.
UPDATE {p}owners AS w
SET due_at = l.at, epoch = NULLIF(l.epoch, 0), relay = l.relay, effect_id = l.effect_id, attempts = NULLIF(l.attempts, 0),
  last_error = l.last_error, given = NULLIF(l.given, 0), through = NULLIF(l.through, 0)
FROM {p}relay_leases AS l
WHERE l.owner_key = w.owner_key AND l.at IS NOT NULL AND COALESCE(w.closed, 0) <> 2;

CREATE TABLE {p}timers (
  -- When delayed effects are due. A relay then queues the effect, and deletes its row here.
  kind      TEXT NOT NULL, -- of the effect
  at        INTEGER NOT NULL, -- as not_before in outbox. Unix time in µs
  owner_key INTEGER NOT NULL,
  effect_id TEXT NOT NULL,
  PRIMARY KEY (kind, at, owner_key, effect_id)
) STRICT, WITHOUT ROWID;
CREATE INDEX {p}timers_at ON {p}timers (at, kind, owner_key, effect_id);

-- The views keep their columns. They know the kinds of messages, and the ids that pruning has left.
DROP VIEW IF EXISTS {p}unfinished_work;
DROP VIEW IF EXISTS {p}handled_messages;
DROP VIEW IF EXISTS {p}pending_effects;
DROP VIEW IF EXISTS {p}owner_overview;
DROP TABLE {p}relay_marks;
DROP TABLE {p}relay_leases;

CREATE VIEW {p}pending_effects AS
  -- Effects of owners that are not published yet. Only the first one of an owner is tried; the others wait for it.
SELECT
  w.owner_id AS owner,
  e.effect_id AS effect,
  e.kind,
  CASE e.phase WHEN 1 THEN 'queued' WHEN 2 THEN 'delayed' WHEN 3 THEN 'parked' END AS state,
  strftime('%Y-%m-%d %H:%M:%f', e.committed_at / 1000 / 1e3, 'unixepoch') AS since,
  strftime('%Y-%m-%d %H:%M:%f', CASE e.phase WHEN 1 THEN w.due_at WHEN 2 THEN e.not_before END / 1000 / 1e3, 'unixepoch') AS next_attempt_at,
  strftime('%Y-%m-%d %H:%M:%f', k.parked_at / 1000 / 1e3, 'unixepoch') AS parked_at,
  CASE WHEN e.phase = 1 AND w.effect_id = e.effect_id THEN COALESCE(w.attempts, 0) END AS attempts,
  CASE WHEN e.phase = 3 THEN k.last_error WHEN e.phase = 1 AND w.effect_id = e.effect_id THEN w.last_error END AS last_error,
  CASE e.phase WHEN 1 THEN w.relay END AS relay,
  CASE WHEN e.phase = 1 AND e.accepted_at > w.held_at THEN (
    SELECT f.effect_id FROM {p}outbox f WHERE f.owner_key = e.owner_key AND f.phase = 3 AND f.accepted_at = w.held_at LIMIT 1
  ) WHEN e.phase = 1 THEN NULLIF((
    SELECT f.effect_id FROM {p}outbox f WHERE f.owner_key = e.owner_key AND f.phase = 1 ORDER BY f.accepted_at, f.effect_id LIMIT 1
  ), e.effect_id) END AS waits_for,
  CASE WHEN json_valid(CAST(e.bytes AS TEXT)) THEN CAST(e.bytes AS TEXT) END AS payload,
  CASE WHEN w.owner_id || e.effect_id NOT GLOB '*[^-A-Za-z0-9_.~$&+=:@]*' THEN 'effect/' || w.owner_id || '/' || e.effect_id END AS subject,
  e.cause,
  e.tenant,
  COALESCE(e.has_origin, 0) AS has_origin
FROM {p}outbox e
JOIN {p}owners w ON w.owner_key = e.owner_key
LEFT JOIN {p}parked_effects k ON k.owner_key = e.owner_key AND k.effect_id = e.effect_id AND e.phase = 3
WHERE e.phase IS NOT NULL;

CREATE VIEW {p}owner_overview AS
  -- Owners, and who has closed them.
SELECT
  w.owner_id AS owner,
  CASE w.mode WHEN 1 THEN 'event_history' WHEN 2 THEN 'snapshot' WHEN 3 THEN 'snapshot' END AS mode,
  CASE w.closed WHEN 1 THEN 'closed' WHEN 2 THEN 'erased' ELSE 'open' END AS state,
  w.position,
  w.fence,
  strftime('%Y-%m-%d %H:%M:%f', COALESCE(
    CASE WHEN w.mode = 3 OR w.moved = 2 THEN (SELECT max(e.committed_at) FROM {p}outbox e WHERE e.owner_key = w.owner_key) END,
    (SELECT h.committed_at FROM {p}history h WHERE h.owner_key = w.owner_key AND h.position = w.position),
    (SELECT s.committed_at FROM {p}snapshots s WHERE s.owner_key = w.owner_key)
  ) / 1000 / 1e3, 'unixepoch') AS changed_at,
  (SELECT count(*) FROM {p}outbox e WHERE e.owner_key = w.owner_key AND e.phase IS NOT NULL) AS pending_effects,
  strftime('%Y-%m-%d %H:%M:%f', c.closed_at / 1000 / 1e3, 'unixepoch') AS closed_at,
  c.operator AS closed_by,
  c.reason AS close_reason,
  strftime('%Y-%m-%d %H:%M:%f', c.erased_at / 1000 / 1e3, 'unixepoch') AS erased_at,
  c.erased_by,
  c.erase_reason
FROM {p}owners w
LEFT JOIN {p}closed_owners c ON c.owner_key = w.owner_key;

CREATE VIEW {p}handled_messages AS
  -- Messages that once.Do or an owner has handled. They have a handler or an owner.
SELECT
  a.message_id AS message,
  a.handler,
  NULL AS owner,
  CASE a.refused WHEN 1 THEN 'refused' ELSE 'answered' END AS outcome,
  CAST(a.answer AS TEXT) AS answer,
  strftime('%Y-%m-%d %H:%M:%f', a.answered_at / 1000 / 1e3, 'unixepoch') AS handled_at,
  strftime('%Y-%m-%d %H:%M:%f', a.published_at / 1000 / 1e3, 'unixepoch') AS published_at
FROM {p}answers a
WHERE a.message_id <> ''
UNION ALL
SELECT
  m.message_id,
  m.handler,
  NULL,
  CASE m.refused WHEN 1 THEN 'refused' ELSE 'answered' END,
  NULL,
  strftime('%Y-%m-%d %H:%M:%f', m.answered_at / 1000 / 1e3, 'unixepoch'),
  strftime('%Y-%m-%d %H:%M:%f', m.published_at / 1000 / 1e3, 'unixepoch')
FROM {p}message_ids m
-- Pruning has left only the id.
WHERE m.body_sum IS NOT NULL AND NOT EXISTS (SELECT 1 FROM {p}answers a WHERE a.handler = m.handler AND a.message_id = m.message_id)
UNION ALL
SELECT
  i.inbox_id,
  NULL,
  w.owner_id,
  'committed',
  NULL,
  strftime('%Y-%m-%d %H:%M:%f', i.committed_at / 1000 / 1e3, 'unixepoch'),
  strftime('%Y-%m-%d %H:%M:%f', i.published_at / 1000 / 1e3, 'unixepoch')
FROM {p}inbox i JOIN {p}owners w ON w.owner_key = i.owner_key;

CREATE VIEW {p}unfinished_work AS
  -- Everything that waits, is in progress, or needs an operator, and why. stopped_at is about when it failed last. waiting_since is when it could first have run, or when a job that keeps failing failed first, and null if it is not due. place is its trigger, kind of effects, gate, observer or schedule. wait_reason is why a job waits, and failing_since is its first failure: both are null for other kinds. The sums of backlog, running, failing and stuck are the numbers of status and the console.
WITH
-- These stand here, and not in the subquery that uses them, because SQLite could not rename their tables there.
clock AS MATERIALIZED (SELECT CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER) * 1000 + 999 AS now),
-- The named limits of each trigger. Compensations share those of the jobs that they give up.
bound AS MATERIALIZED (
  SELECT b.event_store, b.trigger_id || suffix.ending AS trigger_id, l.name, COALESCE(l.per_key, 0) AS per_key
  FROM {p}limited_triggers b
  CROSS JOIN json_each(CAST(b.limit_names AS TEXT)) n
  CROSS JOIN {p}limits l ON l.event_store = b.event_store AND l.name = n.value
  CROSS JOIN (SELECT '' AS ending UNION ALL SELECT ':give-up') suffix
),
-- The keys that let no job begin. A key's own values come before the limit's, and at each level an operator's come first.
-- A job names the limit with the latest expected_end. Nobody knows when a place becomes free, so that counts as five seconds.
closed AS MATERIALIZED (
  SELECT u.event_store, u.name, u.limit_key, (SELECT now FROM clock) + 5000000 AS expected_end
  FROM (
    SELECT b.event_store, b.name, CASE b.per_key WHEN 1 THEN COALESCE(o.limit_key, q.namespace) ELSE '' END AS limit_key, count(*) AS running
    FROM bound b
    CROSS JOIN {p}queues q ON q.event_store = b.event_store
    CROSS JOIN {p}occurrences o INDEXED BY {p}occurrences_agenda ON o.queue_key = q.queue_key AND o.trigger_id = b.trigger_id
      -- a job that was cancelled while it ran keeps its place
      AND o.phase IN (3, 6) AND o.at > (SELECT now FROM clock)
    GROUP BY 1, 2, 3
  ) u
  CROSS JOIN {p}limits l ON l.event_store = u.event_store AND l.name = u.name
  LEFT JOIN {p}limit_keys k ON k.event_store = u.event_store AND k.name = u.name AND k.limit_key = u.limit_key AND l.per_key = 1
  WHERE u.running >= NULLIF(COALESCE(
    json_extract(k.overridden, '$.Concurrency'), json_extract(k.configured, '$.Concurrency'),
    json_extract(l.overridden, '$.Concurrency'), l.concurrency
  ), 0)
  UNION ALL
  SELECT e.event_store, e.name, e.limit_key, max(CASE WHEN e.paused_until > e.now THEN e.paused_until ELSE 0 END, COALESCE(e.next_start, 0))
  FROM (
    -- The next start is as in rules.Bucket. If the rate was raised, it has filled the bucket since the key's last use.
    SELECT i.*, min(i.rate_at - i.size * i.step, i.used_at) + i.step AS next_start
    FROM (
      SELECT s.*, (s.rate_period - 1) / NULLIF(1000 * (s.rate_count - CASE WHEN s.rate_burst IS NULL THEN s.size - 1 ELSE 0 END), 0) + 1 AS step
      FROM (
        SELECT r.*, COALESCE(r.rate_burst, max(1, min(r.rate_count * 50000000 / NULLIF(r.rate_period, 0), r.rate_count / 20))) AS size
        FROM (
          SELECT v.event_store, v.name, v.limit_key, v.rate_at, v.used_at, v.paused_until, v.now,
            CASE WHEN v.rate_values IS NULL THEN v.rate_count ELSE json_extract(v.rate_values, '$.RateLimit.Count') END AS rate_count,
            CASE WHEN v.rate_values IS NULL THEN v.rate_period ELSE json_extract(v.rate_values, '$.RateLimit.Period') END AS rate_period,
            CASE WHEN v.rate_values IS NULL THEN v.rate_burst ELSE json_extract(v.rate_values, '$.RateLimit.Burst') END AS rate_burst
          FROM (
            SELECT k.event_store, k.name, k.limit_key, k.rate_at, k.used_at, k.paused_until, clock.now, l.rate_count, l.rate_period, l.rate_burst,
              CASE
                WHEN l.per_key = 1 AND k.overridden LIKE '%"RateLimit"%' THEN k.overridden
                WHEN l.per_key = 1 AND k.configured LIKE '%"RateLimit"%' THEN k.configured
                WHEN l.overridden LIKE '%"RateLimit"%' THEN l.overridden
              END AS rate_values
            FROM clock
            CROSS JOIN {p}limits l
            CROSS JOIN {p}limit_keys k ON k.event_store = l.event_store AND k.name = l.name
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
  FROM {p}queue_triggers t
  WHERE t.trigger_id IN (SELECT trigger_id FROM bound) AND max(COALESCE(t.live_leases, 1), 1) <= (
    SELECT count(*) FROM {p}occurrences running INDEXED BY {p}occurrences_agenda
    WHERE running.queue_key = t.queue_key AND running.trigger_id = t.trigger_id AND running.phase = 3 AND running.at > (SELECT now FROM clock)
  )
),
whole AS MATERIALIZED (
  SELECT b.event_store, b.trigger_id, b.name, c.expected_end,
    row_number() OVER (PARTITION BY b.event_store, b.trigger_id ORDER BY c.expected_end DESC, b.name) AS place
  FROM closed c
  CROSS JOIN bound b ON b.event_store = c.event_store AND b.name = c.name AND b.per_key = 0
  WHERE c.limit_key = ''
),
named AS MATERIALIZED (
  SELECT b.event_store, b.trigger_id, min(w.name) AS closed_limit, min(w.expected_end) AS closed_end,
    min(CASE WHEN b.per_key = 1 THEN b.name END) AS keyed_limit
  FROM bound b
  LEFT JOIN whole w ON w.event_store = b.event_store AND w.trigger_id = b.trigger_id AND w.place = 1
  GROUP BY 1, 2
),
-- The keys that are expected to hold the jobs of a trigger at least as long as its other limits.
keyed AS MATERIALIZED (
  SELECT n.event_store, n.trigger_id, c.limit_key, c.expected_end > (SELECT now FROM clock) AS is_ahead
  FROM named n
  CROSS JOIN closed c ON c.event_store = n.event_store AND c.name = n.keyed_limit
  WHERE c.expected_end >= COALESCE(n.closed_end, 0)
)
SELECT
  'job' AS kind,
  j.trigger_id || '/' || j.idempotency_id AS name,
  CASE WHEN j.phase = 3 THEN 'claimed' WHEN j.phase = 5 THEN 'quarantined' WHEN j.is_held THEN 'held' ELSE 'waiting' END AS state,
  strftime('%Y-%m-%d %H:%M:%f', CASE WHEN j.not_before > j.recorded_at AND j.not_before <= j.now THEN j.not_before ELSE j.recorded_at END / 1000 / 1e3, 'unixepoch') AS since,
  strftime('%Y-%m-%d %H:%M:%f', j.due / 1000 / 1e3, 'unixepoch') AS next_attempt_at,
  strftime('%Y-%m-%d %H:%M:%f', j.ended_at / 1000 / 1e3, 'unixepoch') AS stopped_at,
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
  -- A job's id is a SHA-256, which SQLite can't compute, and to look for it takes long. The view jobs has it.
  NULL AS subject,
  strftime('%Y-%m-%d %H:%M:%f', COALESCE(min(j.due_since, j.failing_at), j.due_since, j.failing_at) / 1000 / 1e3, 'unixepoch') AS waiting_since,
  j.trigger_id AS place,
  j.wait_reason,
  strftime('%Y-%m-%d %H:%M:%f', j.failing_at / 1000 / 1e3, 'unixepoch') AS failing_since,
  CASE j.application WHEN 0 THEN j.namespace END AS tenant,
  CASE WHEN j.wait_reason IN ('due', 'retrying', 'rate_limited', 'behind_order_key') OR (j.phase = 3 AND j.due <= j.now) THEN 1 ELSE 0 END AS backlog,
  CASE WHEN j.phase = 3 AND j.due > j.now THEN 1 ELSE 0 END AS running,
  CASE WHEN j.failing_at IS NOT NULL THEN 1 ELSE 0 END AS failing,
  CASE WHEN j.phase = 5 OR j.is_held THEN 1 ELSE 0 END AS stuck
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
        WHEN f.is_limited OR f.named_limit IS NOT NULL THEN 'rate_limited'
        ELSE 'due'
      END AS wait_reason,
      NOT f.has_hold AND (f.first_failed_at IS NOT NULL OR (f.epoch = f.attempt AND f.counted > 1 AND f.last_error IS NOT NULL AND NOT f.has_failures)) AS is_repeated
    FROM (
      SELECT
        q.application, q.namespace, t.paused_by, t.rate_count, t.is_limited, t.now,
        o.trigger_id, o.idempotency_id, o.phase, o.recorded_at, o.not_before, o.due_at, o.ended_at, o.given_up_at,
        o.attempt, o.epoch, o.failed, o.last_error, o.worker,
        CASE
          WHEN t.paused_by IS NOT NULL THEN NULL
          WHEN n.keyed_limit IS NOT NULL AND (
            (q.event_store, t.trigger_id, COALESCE(o.limit_key, q.namespace)) IN (SELECT event_store, trigger_id, limit_key FROM keyed WHERE is_ahead)
            OR (t.has_room AND (q.event_store, t.trigger_id, COALESCE(o.limit_key, q.namespace)) IN (SELECT event_store, trigger_id, limit_key FROM keyed))
          )
            THEN n.keyed_limit || ' for the key ' || COALESCE(o.limit_key, q.namespace)
          WHEN n.closed_end > t.now OR t.has_room THEN n.closed_limit
        END AS named_limit,
        COALESCE(json_extract(CAST(o.acts AS TEXT), '$.EarlierAttempts'), 0) AS earlier_attempts,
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
      CROSS JOIN {p}queues q ON q.queue_key = t.queue_key
      LEFT JOIN named n ON n.event_store = q.event_store AND n.trigger_id = t.trigger_id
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
    WHEN e.accepted_at > w.held_at THEN 'it waits for the parked message ' || p.waits_for
    WHEN p.waits_for IS NOT NULL THEN 'it waits for effect ' || p.waits_for
    WHEN p.relay IS NOT NULL AND p.next_attempt_at > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN 'relay ' || p.relay || ' publishes it'
    WHEN p.last_error IS NOT NULL THEN 'it has failed, and is tried again'
    ELSE 'no relay has claimed it'
  END,
  p.subject,
  CASE WHEN p.state <> 'parked' AND p.waits_for IS NULL AND strftime('%Y-%m-%d %H:%M:%f', max(e.committed_at, COALESCE(e.not_before, 0), COALESCE(k.resolved_at, 0)) / 1000 / 1e3, 'unixepoch') <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN strftime('%Y-%m-%d %H:%M:%f', max(e.committed_at, COALESCE(e.not_before, 0), COALESCE(k.resolved_at, 0)) / 1000 / 1e3, 'unixepoch') END,
  p.kind,
  NULL,
  NULL,
  e.tenant,
  CASE WHEN p.state = 'queued' OR (p.state = 'delayed' AND p.next_attempt_at <= strftime('%Y-%m-%d %H:%M:%f', 'now')) THEN 1 ELSE 0 END,
  0,
  CASE WHEN p.state = 'queued' AND p.last_error IS NOT NULL THEN 1 ELSE 0 END,
  CASE WHEN p.state = 'parked' THEN 1 ELSE 0 END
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
    WHEN json_extract(d.record, '$.unanswered') IS NOT NULL AND json_extract(d.record, '$.terms.effect') IN ('external_with_key', 'external_without_lookup')
      THEN 'nobody knows whether it had its effect'
    ELSE 'the broker must deliver it again'
  END,
  d.subject,
  CASE
    WHEN d.state = 'effect_indeterminate' THEN COALESCE(strftime('%Y-%m-%d %H:%M:%f', json_extract(d.record, '$.attempted_at')), d.received_at)
    WHEN d.state = 'effect_confirmed' AND d.reference IS NULL THEN d.evidenced_at
    WHEN d.state = 'terminal_failure' OR d.reference IS NOT NULL OR d.lease_until > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN NULL
    -- Attempts that fail don't make a gate's message younger.
    WHEN d.state = 'reserved' AND (d.attempts > 1 OR (d.attempts = 1 AND json_extract(d.record, '$.unanswered') IS NULL)) AND substr(d.message, 1, 17) <> 'countersign.call:'
      THEN max(d.received_at, COALESCE(d.operator_at, d.received_at))
    ELSE COALESCE(d.lease_until, d.reserved_at, d.received_at)
  END,
  substr(d.message, 1, max(instr(d.message, ':') - 1, 0)),
  NULL,
  NULL,
  NULL,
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
      WHEN d.worker IS NOT NULL AND d.lease_until > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN 'running'
      WHEN json_extract(x.record, '$.unanswered') IS NOT NULL AND json_extract(x.record, '$.terms.effect') IN ('external_with_key', 'external_without_lookup') THEN 'stuck'
      WHEN d.state = 'effect_confirmed' AND d.reference IS NOT NULL THEN 'waiting'
      WHEN max(d.received_at, COALESCE(d.reserved_at, d.received_at), COALESCE(d.lease_until, d.received_at)) < strftime('%Y-%m-%d %H:%M:%f', 'now', '-1 hour') THEN 'stuck'
      WHEN d.state <> 'effect_confirmed' AND strftime('%Y-%m-%d %H:%M:%f', json_extract(x.record, '$.expires_at')) <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN 'stuck'
      ELSE 'waiting'
    END AS activity
  FROM {p}deliveries d
  JOIN {p}evidence x ON x.message_key = d.message
) d
WHERE d.state IN ('received', 'reserved', 'pending_effect', 'effect_indeterminate', 'effect_confirmed', 'terminal_failure')
  -- A job's call that has certainly failed waits for nothing.
  AND NOT (substr(d.message, 1, max(instr(d.message, ':') - 1, 0)) = 'countersign.call' AND d.state IN ('received', 'reserved') AND json_extract(d.record, '$.unanswered') IS NULL)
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
  NULL,
  NULL,
  0,
  0,
  0,
  0
FROM {p}refused_deliveries r
-- A refusal no longer counts once its message has been handled. Its dead letter tells which answer that is.
WHERE NOT EXISTS (
    SELECT 1 FROM {p}dead_letters l
    JOIN {p}answers a ON a.handler = l.handler AND a.message_id = l.message_id AND a.body_sum = l.payload_sum
    WHERE l.message_key = r.message_key AND (l.payload_sum = r.fingerprint OR (r.fingerprint_version = 0 AND l.delivery = r.delivery))
      -- The kinds must agree. An answer of unknown kind settles any refusal except for a conflict.
      AND COALESCE(l.kind_sum = r.kind_sum, TRUE) AND COALESCE(l.kind_sum IS NULL OR l.kind_sum = (
        SELECT i.kind_sum FROM {p}message_ids i WHERE i.handler = a.handler AND i.message_id = a.message_id AND i.answered_at = a.answered_at
      ), r.refusal <> 'conflict')
  )
  -- Pruning may have left only the id of that answer.
  AND NOT EXISTS (
    SELECT 1 FROM {p}dead_letters l
    JOIN {p}message_ids i ON i.handler = l.handler AND i.message_id = l.message_id AND i.body_sum = l.payload_sum
    WHERE l.message_key = r.message_key AND l.payload_sum = r.fingerprint
      AND COALESCE(l.kind_sum = r.kind_sum, TRUE) AND COALESCE(l.kind_sum IS NULL OR l.kind_sum = i.kind_sum, r.refusal <> 'conflict')
  )
  -- So does its key, which is the handler and the id. Both can have colons.
  AND NOT EXISTS (
    WITH RECURSIVE colon (at) AS (
      SELECT instr(r.message_key, ':')
      UNION ALL
      SELECT at + instr(substr(r.message_key, at + 1), ':') FROM colon WHERE instr(substr(r.message_key, at + 1), ':') > 0
    )
    SELECT 1 FROM colon CROSS JOIN {p}answers a ON a.handler = substr(r.message_key, 1, at - 1) AND a.message_id = substr(r.message_key, at + 1)
    WHERE a.message_id <> '' AND a.answered_at >= r.first_at AND (a.body_sum = r.fingerprint OR (
      r.fingerprint_version = 0 AND r.refusal IN ('exhausted', 'retention_gap')
      AND NOT EXISTS (SELECT 1 FROM {p}dead_letters l WHERE l.message_key = r.message_key AND l.delivery = r.delivery AND l.payload_sum <> a.body_sum)
    )) AND COALESCE(r.kind_sum IS NULL OR r.kind_sum = (
        SELECT i.kind_sum FROM {p}message_ids i WHERE i.handler = a.handler AND i.message_id = a.message_id AND i.answered_at = a.answered_at
      ), r.refusal <> 'conflict')
  )
  -- A gate has a record instead of an answer.
  AND NOT EXISTS (
    SELECT 1 FROM {p}deliveries d
    WHERE d.message = r.message_key AND d.state IN ('acknowledged', 'acknowledgment_pending')
      AND (r.refusal = 'exhausted' OR (r.refusal <> 'conflict' AND d.received_at > strftime('%Y-%m-%d %H:%M:%f', r.first_at / 1000 / 1e3, 'unixepoch')))
  )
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
  NULL,
  NULL,
  CASE WHEN f.attempts >= 10 OR strftime('%Y-%m-%d %H:%M:%f', f.first_at / 1000 / 1e3, 'unixepoch') < strftime('%Y-%m-%d %H:%M:%f', 'now', '-1 hour') THEN 0 ELSE 1 END,
  0,
  1,
  CASE WHEN f.attempts >= 10 OR strftime('%Y-%m-%d %H:%M:%f', f.first_at / 1000 / 1e3, 'unixepoch') < strftime('%Y-%m-%d %H:%M:%f', 'now', '-1 hour') THEN 1 ELSE 0 END
FROM {p}failed_attempts f
WHERE NOT EXISTS (SELECT 1 FROM {p}answers a WHERE a.handler = f.handler AND a.message_id = f.message_id)
  -- This row says up to when answers were pruned.
  AND (NOT EXISTS (SELECT 1 FROM {p}answers a WHERE a.handler = f.handler AND a.message_id = '' AND a.published_at >= f.last_at)
    -- The count is the alarm of a provisional letter that can still be replayed.
    OR EXISTS (SELECT 1 FROM {p}dead_letters l WHERE l.message_id = f.message_id AND l.handler = f.handler AND l.provisional = 1 AND COALESCE(l.pruning, '') <> 'exposed'))
  AND NOT EXISTS (SELECT 1 FROM {p}message_ids i WHERE i.handler = f.handler AND i.message_id = f.message_id AND i.body_sum IS NOT NULL)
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
  CASE WHEN state <> 'quarantined' AND retry_at <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN min(retry_at, COALESCE(lasts_since, retry_at)) ELSE lasts_since END,
  observer,
  NULL,
  NULL,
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
      WHEN f.attempts >= 10 THEN CASE WHEN f.first_at < strftime('%Y-%m-%d %H:%M:%f', 'now', '-511 seconds') THEN f.first_at ELSE strftime('%Y-%m-%d %H:%M:%f', 'now', '-511 seconds') END
      WHEN f.last_at > f.first_at AND f.last_at >= strftime('%Y-%m-%d %H:%M:%f', 'now', '-1800 seconds') AND max(f.first_at, f.created_at) <= strftime('%Y-%m-%d %H:%M:%f', 'now', '-511 seconds')
        THEN max(f.first_at, f.created_at)
    END AS lasts_since
  FROM (
    SELECT m.*, strftime('%Y-%m-%d %H:%M:%f', m.fence / 1000 / 1e3, 'unixepoch') AS created_at,
      CASE
        WHEN m.event_store <> 'countersign:feeds' THEN m.since
        WHEN m.through >= m.position OR m.closed = 2 THEN strftime('%Y-%m-%d %H:%M:%f', COALESCE(c.erased_at, c.closed_at) / 1000 / 1e3, 'unixepoch')
        ELSE strftime('%Y-%m-%d %H:%M:%f', CASE m.mode WHEN 1 THEN h.committed_at ELSE n.committed_at END / 1000 / 1e3, 'unixepoch')
      END AS first_at,
      strftime('%Y-%m-%d %H:%M:%f', COALESCE(c.erased_at, c.closed_at, l.committed_at, n.committed_at) / 1000 / 1e3, 'unixepoch') AS last_at
    FROM (
      SELECT p.*, o.fence, w.owner_key, w.mode, w.position, w.closed,
        CASE WHEN substr(o.name, 1, 11) = 'projection/' THEN max(COALESCE(k.through, 0), COALESCE(g.through, 0)) ELSE max(w.position, 1) - 1 END AS through
      FROM {p}stuck_partitions p
      JOIN {p}observers o ON o.event_store = p.event_store AND o.namespace = p.namespace AND o.sequence = p.sequence AND o.name = p.observer
      LEFT JOIN {p}owners w ON p.event_store = 'countersign:feeds' AND w.owner_id = p.source
      LEFT JOIN {p}checkpoints k ON k.projection = substr(o.name, 12) AND k.owner_id = w.owner_id
      LEFT JOIN {p}paged_checkpoints g ON g.projection = substr(o.name, 12) AND g.owner_id = w.owner_id AND g.observer_key = o.observer_key
    ) m
    LEFT JOIN {p}history h ON h.owner_key = m.owner_key AND h.position = m.through + 1
    LEFT JOIN {p}history l ON l.owner_key = m.owner_key AND l.position = m.position
    LEFT JOIN {p}snapshots n ON n.owner_key = m.owner_key
    LEFT JOIN {p}closed_owners c ON c.owner_key = m.owner_key
  ) f
) p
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
  NULL,
  b.namespace,
  b.lag,
  0,
  0,
  0
FROM (
  -- The time of a replay is not stored.
  SELECT o.name, o.holder, o.lease_until, o.fence, o.namespace, s.next - o.next AS lag,
    CASE WHEN o.next < o.replay_before OR strftime('%Y-%m-%d %H:%M:%f', e.occurred / 1000 / 1e3, 'unixepoch') > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN o.lease_until ELSE e.occurred END AS at
  FROM {p}observers o
  CROSS JOIN {p}sequences s ON s.event_store = o.event_store AND s.namespace = o.namespace AND s.name = o.sequence
  CROSS JOIN {p}events e ON e.sequence_key = s.sequence_key AND e.number = o.next
  UNION ALL
  -- Readers of the feed: of each owner that has moved, the first record that they have not seen.
  SELECT m.name, m.holder, m.lease_until, m.fence, NULL,
    -- Only readers give numbers to owners, so the others count too.
    COALESCE((SELECT max(s.next) - m.followed FROM {p}sequences s WHERE s.event_store = 'countersign:feeds' AND s.namespace = 'owners' AND s.next > m.followed), 0)
      + (SELECT count(*) FROM {p}owners WHERE moved = 1),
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
  GROUP BY m.name, m.holder, m.lease_until, m.fence, m.followed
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
  NULL,
  q.namespace,
  CASE WHEN c.tick IS NOT NULL THEN 1 ELSE 0 END,
  0,
  0,
  CASE WHEN c.last_error IS NOT NULL THEN 1 ELSE 0 END
FROM (
  SELECT queue_key, schedule_id, through, last_error,
    CASE WHEN wake_at > through AND strftime('%Y-%m-%d %H:%M:%f', wake_at / 1000 / 1e3, 'unixepoch') <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN strftime('%Y-%m-%d %H:%M:%f', wake_at / 1000 / 1e3, 'unixepoch') END AS tick
  FROM {p}schedules
) c
LEFT JOIN {p}queues q ON q.queue_key = c.queue_key AND q.application = 0
WHERE c.tick IS NOT NULL OR c.last_error IS NOT NULL;

ALTER TABLE {p}new_jobs ADD COLUMN meta TEXT /* small values that follow the work, as a query string */;
