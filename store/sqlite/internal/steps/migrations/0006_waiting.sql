ALTER TABLE {p}evidence ADD COLUMN waiting_at INTEGER /* a hint for status: the latest reservation of a record that is received, reserved or pending_effect, or 1 if an older release wrote it. Unix time in µs */;
UPDATE {p}evidence SET waiting_at = 1
WHERE listed IS NULL AND (record LIKE '{"state":"received"%' OR record LIKE '{"state":"reserved"%' OR record LIKE '{"state":"pending_effect"%');
CREATE INDEX {p}evidence_waiting ON {p}evidence (waiting_at, message_key) WHERE waiting_at IS NOT NULL;

DROP VIEW IF EXISTS {p}unfinished_work;
CREATE VIEW {p}unfinished_work AS
  -- Everything that waits, is in progress, or needs an operator, and why. stopped_at is about when it failed last. waiting_since is when it could first have run, and null if it is not due. place is its trigger, kind of effects, gate, observer or schedule.
SELECT
  'job' AS kind,
  j.trigger_id || '/' || j.idempotency_id AS name,
  CASE j.phase WHEN 3 THEN 'claimed' WHEN 5 THEN 'quarantined' ELSE 'waiting' END AS state,
  strftime('%Y-%m-%d %H:%M:%f', CASE WHEN j.not_before > j.recorded_at AND strftime('%Y-%m-%d %H:%M:%f', j.not_before / 1000 / 1e3, 'unixepoch') <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN j.not_before ELSE j.recorded_at END / 1000 / 1e3, 'unixepoch') AS since,
  strftime('%Y-%m-%d %H:%M:%f', j.due / 1000 / 1e3, 'unixepoch') AS next_attempt_at,
  strftime('%Y-%m-%d %H:%M:%f', j.ended_at / 1000 / 1e3, 'unixepoch') AS stopped_at,
  j.attempt AS attempts,
  j.last_error,
  CASE
    WHEN j.phase = 5 AND j.given_up_at IS NOT NULL THEN 'it was given up, and an operator must cancel it'
    WHEN j.phase = 5 THEN 'an operator must retry or cancel it'
    WHEN j.phase = 3 AND strftime('%Y-%m-%d %H:%M:%f', j.due / 1000 / 1e3, 'unixepoch') > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN 'worker ' || j.worker || ' runs it'
    WHEN j.paused_by IS NOT NULL THEN j.paused_by || ' has paused its trigger'
    WHEN j.phase = 3 THEN 'its worker has stopped, and no other one has claimed it'
    WHEN strftime('%Y-%m-%d %H:%M:%f', j.due / 1000 / 1e3, 'unixepoch') > strftime('%Y-%m-%d %H:%M:%f', 'now') AND j.last_error IS NOT NULL THEN 'it has failed, and is tried again'
    WHEN strftime('%Y-%m-%d %H:%M:%f', j.due / 1000 / 1e3, 'unixepoch') > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN 'its time has not come'
    WHEN j.turn IS NOT NULL THEN 'it waits for an earlier job with its order key'
    WHEN j.rate_count IS NOT NULL THEN 'no worker has claimed it, and its trigger has a rate limit'
    ELSE 'no worker has claimed it'
  END AS why,
  -- A job's id is a SHA-256, which SQLite can't compute, and to look for it takes long. The view jobs has it.
  NULL AS subject,
  CASE WHEN strftime('%Y-%m-%d %H:%M:%f', max(j.due, COALESCE(j.turn, j.due)) / 1000 / 1e3, 'unixepoch') <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN strftime('%Y-%m-%d %H:%M:%f', max(j.due, COALESCE(j.turn, j.due)) / 1000 / 1e3, 'unixepoch') END AS waiting_since,
  j.trigger_id AS place
FROM (
  SELECT
    t.paused_by, t.rate_count,
    o.trigger_id, o.idempotency_id, o.phase, o.recorded_at, o.not_before, o.ended_at, o.given_up_at, o.attempt, o.last_error, o.worker,
    CASE o.phase WHEN 3 THEN o.at ELSE o.due_at END AS due,
    -- A job is no older than the unfinished ones before it with its order key.
    CASE WHEN o.phase IN (1, 2) AND o.order_key IS NOT NULL THEN max(CASE
      WHEN o.phase <> 3 THEN o.due_at
      WHEN strftime('%Y-%m-%d %H:%M:%f', o.at / 1000 / 1e3, 'unixepoch') > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN COALESCE(o.not_before, 0)
      ELSE o.at
    END) OVER (PARTITION BY o.queue_key, o.trigger_id, o.order_key ORDER BY o.number ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) END AS turn
  FROM {p}queue_triggers t
  -- CROSS JOIN keeps this order, and INDEXED BY the index that finds the unfinished jobs.
  CROSS JOIN {p}occurrences o INDEXED BY {p}occurrences_agenda
    ON o.queue_key = t.queue_key AND o.trigger_id = t.trigger_id AND o.phase IN (1, 2, 3, 5)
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
  CASE WHEN p.state <> 'parked' AND p.waits_for IS NULL AND strftime('%Y-%m-%d %H:%M:%f', max(e.committed_at, COALESCE(e.not_before, e.committed_at)) / 1000 / 1e3, 'unixepoch') <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN strftime('%Y-%m-%d %H:%M:%f', max(e.committed_at, COALESCE(e.not_before, e.committed_at)) / 1000 / 1e3, 'unixepoch') END,
  p.kind
FROM {p}pending_effects p
CROSS JOIN {p}owners w ON w.owner_id = p.owner
CROSS JOIN {p}outbox e ON e.owner_key = w.owner_key AND e.effect_id = p.effect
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
  substr(d.message, 1, max(instr(d.message, ':') - 1, 0))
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
  substr(r.message_key, 1, max(instr(r.message_key, ':') - 1, 0))
FROM {p}refused_deliveries r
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
  observer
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
  b.name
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
  c.schedule_id
FROM (
  SELECT schedule_id, through, last_error,
    CASE WHEN wake_at > through AND strftime('%Y-%m-%d %H:%M:%f', wake_at / 1000 / 1e3, 'unixepoch') <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN strftime('%Y-%m-%d %H:%M:%f', wake_at / 1000 / 1e3, 'unixepoch') END AS tick
  FROM {p}schedules
) c
WHERE c.tick IS NOT NULL OR c.last_error IS NOT NULL;
