-- Views for people with a SQL console: see docs/queries.md. The library names only tables, so these cost nothing until
-- somebody uses them. Times are texts in UTC. A payload is null if it isn't JSON.
--
-- SQLite refuses to drop a column that a view uses. So a later migration first drops the views that use it, the last one of
-- this file first, and creates them again after the change. New columns change nothing here.
--
-- subject is what countersign.NewSubject returns. It is null if a name has characters that must be escaped, except for a slash in the
-- key of a delivery.

CREATE VIEW {p}jobs AS
  -- Jobs of all queues. A question for one job reads the whole table; unfinished_work is faster.
SELECT
  o.trigger_id AS trigger,
  o.idempotency_id,
  CASE
    WHEN o.phase IN (1, 2) THEN 'waiting'
    WHEN o.phase = 3 THEN 'claimed'
    WHEN o.phase IN (4, 14) THEN 'completed'
    WHEN o.phase = 5 THEN 'quarantined'
    ELSE 'cancelled'
  END AS state,
  o.attempt,
  o.last_error,
  strftime('%Y-%m-%d %H:%M:%f', o.recorded_at / 1000 / 1e3, 'unixepoch') AS recorded_at,
  strftime('%Y-%m-%d %H:%M:%f', o.due_at / 1000 / 1e3, 'unixepoch') AS due_at,
  CASE o.phase WHEN 3 THEN o.worker END AS worker,
  strftime('%Y-%m-%d %H:%M:%f', CASE o.phase WHEN 3 THEN o.at END / 1000 / 1e3, 'unixepoch') AS lease_until,
  strftime('%Y-%m-%d %H:%M:%f', o.ended_at / 1000 / 1e3, 'unixepoch') AS ended_at,
  o.priority,
  o.order_key,
  o.cause,
  CASE WHEN json_valid(CAST(o.payload AS TEXT)) THEN CAST(o.payload AS TEXT) END AS payload,
  q.event_store,
  CASE q.application WHEN 0 THEN q.namespace END AS namespace,
  lower(hex(i.occurrence_id)) AS id,
  'job/' || lower(hex(i.occurrence_id)) AS subject
FROM {p}occurrences o
JOIN {p}queues q ON q.queue_key = o.queue_key
JOIN {p}occurrence_ids i ON i.queue_key = o.queue_key AND i.number = o.number;

CREATE VIEW {p}pending_effects AS
  -- Effects of owners that are not published yet. Only the first one of an owner is tried; the others wait for it.
SELECT
  w.owner_id AS owner,
  e.effect_id AS effect,
  e.kind,
  CASE e.phase WHEN 1 THEN 'queued' WHEN 2 THEN 'delayed' WHEN 3 THEN 'parked' END AS state,
  strftime('%Y-%m-%d %H:%M:%f', e.committed_at / 1000 / 1e3, 'unixepoch') AS since,
  strftime('%Y-%m-%d %H:%M:%f', CASE e.phase WHEN 1 THEN l.at WHEN 2 THEN e.not_before END / 1000 / 1e3, 'unixepoch') AS next_attempt_at,
  strftime('%Y-%m-%d %H:%M:%f', k.parked_at / 1000 / 1e3, 'unixepoch') AS parked_at,
  CASE WHEN e.phase = 1 AND l.effect_id = e.effect_id THEN l.attempts END AS attempts,
  CASE WHEN e.phase = 3 THEN k.last_error WHEN e.phase = 1 AND l.effect_id = e.effect_id THEN l.last_error END AS last_error,
  CASE e.phase WHEN 1 THEN l.relay END AS relay,
  CASE e.phase WHEN 1 THEN NULLIF((
    SELECT f.effect_id FROM {p}outbox f WHERE f.owner_key = e.owner_key AND f.phase = 1 ORDER BY f.accepted_at, f.effect_id LIMIT 1
  ), e.effect_id) END AS waits_for,
  CASE WHEN json_valid(CAST(e.bytes AS TEXT)) THEN CAST(e.bytes AS TEXT) END AS payload,
  CASE WHEN w.owner_id || e.effect_id NOT GLOB '*[^-A-Za-z0-9_.~$&+=:@]*' THEN 'effect/' || w.owner_id || '/' || e.effect_id END AS subject
FROM {p}outbox e
JOIN {p}owners w ON w.owner_key = e.owner_key
LEFT JOIN {p}relay_leases l ON l.owner_key = e.owner_key
LEFT JOIN {p}parked_effects k ON k.owner_key = e.owner_key AND k.effect_id = e.effect_id AND e.phase = 3
WHERE e.phase IS NOT NULL;

CREATE VIEW {p}owner_overview AS
  -- Owners, and who has closed them.
SELECT
  w.owner_id AS owner,
  CASE w.mode WHEN 1 THEN 'event_history' WHEN 2 THEN 'snapshot' END AS mode,
  CASE w.closed WHEN 1 THEN 'closed' WHEN 2 THEN 'erased' ELSE 'open' END AS state,
  w.position,
  w.fence,
  strftime('%Y-%m-%d %H:%M:%f', COALESCE(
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

CREATE VIEW {p}owner_history AS
  -- The events of owners. An owner that keeps snapshots has only its latest one.
SELECT
  w.owner_id AS owner,
  h.position,
  strftime('%Y-%m-%d %H:%M:%f', h.committed_at / 1000 / 1e3, 'unixepoch') AS committed_at,
  h.schema_version,
  CASE WHEN json_valid(CAST(h.bytes AS TEXT)) THEN CAST(h.bytes AS TEXT) END AS payload
FROM {p}history h JOIN {p}owners w ON w.owner_key = h.owner_key
UNION ALL
SELECT
  w.owner_id,
  s.position,
  strftime('%Y-%m-%d %H:%M:%f', s.committed_at / 1000 / 1e3, 'unixepoch'),
  s.schema_version,
  CASE WHEN json_valid(CAST(s.bytes AS TEXT)) THEN CAST(s.bytes AS TEXT) END
FROM {p}snapshots s JOIN {p}owners w ON w.owner_key = s.owner_key;

CREATE VIEW {p}event_log AS
  -- The events of all sequences. Encrypted contents are null.
SELECT
  s.event_store,
  s.namespace,
  s.name AS sequence,
  e.number,
  strftime('%Y-%m-%d %H:%M:%f', e.occurred / 1000 / 1e3, 'unixepoch') AS occurred_at,
  e.type,
  e.source,
  CASE WHEN json_valid(CAST(e.content AS TEXT)) THEN CAST(e.content AS TEXT) END AS content,
  e.subject,
  e.caused_by,
  e.correlation_id,
  e.causation_id
FROM {p}events e JOIN {p}sequences s ON s.sequence_key = e.sequence_key;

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
  i.inbox_id,
  NULL,
  w.owner_id,
  'committed',
  NULL,
  strftime('%Y-%m-%d %H:%M:%f', i.committed_at / 1000 / 1e3, 'unixepoch'),
  strftime('%Y-%m-%d %H:%M:%f', i.published_at / 1000 / 1e3, 'unixepoch')
FROM {p}inbox i JOIN {p}owners w ON w.owner_key = i.owner_key;

CREATE VIEW {p}deliveries AS
  -- What gates know about messages: see ack.Record.
SELECT
  e.message_key AS message,
  json_extract(e.record, '$.state') AS state,
  COALESCE(json_extract(e.record, '$.attempts'), 0) AS attempts,
  json_extract(e.record, '$.reason') AS reason,
  json_extract(e.record, '$.evidence') AS evidence,
  json_extract(e.record, '$.reference') AS reference,
  strftime('%Y-%m-%d %H:%M:%f', json_extract(e.record, '$.received_at')) AS received_at,
  strftime('%Y-%m-%d %H:%M:%f', json_extract(e.record, '$.reserved_at')) AS reserved_at,
  strftime('%Y-%m-%d %H:%M:%f', json_extract(e.record, '$.evidenced_at')) AS evidenced_at,
  strftime('%Y-%m-%d %H:%M:%f', json_extract(e.record, '$.acknowledged_at')) AS acknowledged_at,
  json_extract(e.record, '$.owner') AS worker,
  strftime('%Y-%m-%d %H:%M:%f', json_extract(e.record, '$.lease_until')) AS lease_until,
  COALESCE(json_extract(e.record, '$.deliveries'), 0) AS deliveries,
  json_extract(e.record, '$.delivery') AS delivery,
  json_extract(e.record, '$.operator') AS operator,
  json_extract(e.record, '$.operator_reason') AS operator_reason,
  strftime('%Y-%m-%d %H:%M:%f', json_extract(e.record, '$.operator_at')) AS operator_at,
  CASE WHEN e.message_key NOT GLOB '*[^-A-Za-z0-9_.~$&+=:@/]*' THEN 'delivery/' || replace(e.message_key, '/', '%2F') END AS subject
FROM {p}evidence e;

CREATE VIEW {p}operator_acts AS
  -- What operators have done by hand.
SELECT strftime('%Y-%m-%d %H:%M:%f', at / 1000 / 1e3, 'unixepoch') AS at, operator, action, subject, reason FROM {p}acts;

CREATE VIEW {p}stuck_partitions AS
  -- Event sources that an observer handles beside the others: mostly because an event has failed.
SELECT
  o.event_store,
  o.namespace,
  o.sequence,
  o.name AS observer,
  p.source,
  CASE WHEN p.quarantined = 1 THEN 'quarantined' WHEN p.attempts > 0 THEN 'retrying' ELSE 'catching_up' END AS state,
  p.next AS event,
  strftime('%Y-%m-%d %H:%M:%f', e.occurred / 1000 / 1e3, 'unixepoch') AS since,
  strftime('%Y-%m-%d %H:%M:%f', p.retry_at / 1000 / 1e3, 'unixepoch') AS retry_at,
  p.attempts,
  p.last_error,
  CASE WHEN o.event_store || o.namespace || o.sequence || o.name || p.source NOT GLOB '*[^-A-Za-z0-9_.~$&+=:@]*'
    THEN 'partition/' || o.event_store || '/' || o.namespace || '/' || o.sequence || '/' || o.name || '/' || p.source END AS subject
FROM {p}observer_partitions p
JOIN {p}observers o ON o.observer_key = p.observer_key
LEFT JOIN {p}events e ON e.sequence_key = o.incarnation AND e.number = p.next;

CREATE VIEW {p}unfinished_work AS
  -- Everything that waits, is in progress, or needs an operator, and why. stopped_at is about when it failed last.
SELECT
  'job' AS kind,
  o.trigger_id || '/' || o.idempotency_id AS name,
  CASE o.phase WHEN 3 THEN 'claimed' WHEN 5 THEN 'quarantined' ELSE 'waiting' END AS state,
  strftime('%Y-%m-%d %H:%M:%f', o.recorded_at / 1000 / 1e3, 'unixepoch') AS since,
  strftime('%Y-%m-%d %H:%M:%f', CASE o.phase WHEN 3 THEN o.at ELSE o.due_at END / 1000 / 1e3, 'unixepoch') AS next_attempt_at,
  strftime('%Y-%m-%d %H:%M:%f', o.ended_at / 1000 / 1e3, 'unixepoch') AS stopped_at,
  o.attempt AS attempts,
  o.last_error,
  CASE
    WHEN o.phase = 5 THEN 'an operator must retry or cancel it'
    WHEN o.phase = 3 AND strftime('%Y-%m-%d %H:%M:%f', o.at / 1000 / 1e3, 'unixepoch') > strftime('%Y-%m-%d %H:%M:%f', 'now')
      THEN 'worker ' || o.worker || ' runs it'
    WHEN t.paused_by IS NOT NULL THEN t.paused_by || ' has paused its trigger'
    WHEN o.phase = 3 THEN 'its worker has stopped, and no other one has claimed it'
    WHEN strftime('%Y-%m-%d %H:%M:%f', o.due_at / 1000 / 1e3, 'unixepoch') <= strftime('%Y-%m-%d %H:%M:%f', 'now') THEN 'no worker has claimed it'
    WHEN o.last_error IS NOT NULL THEN 'it has failed, and is tried again'
    ELSE 'its time has not come'
  END AS why,
  -- A job's id is a SHA-256, which SQLite can't compute, and to look for it takes long. The view jobs has it.
  NULL AS subject
FROM {p}queue_triggers t
-- CROSS JOIN keeps this order, and INDEXED BY the index that finds the unfinished jobs.
CROSS JOIN {p}occurrences o INDEXED BY {p}occurrences_agenda
  ON o.queue_key = t.queue_key AND o.trigger_id = t.trigger_id AND o.phase IN (1, 2, 3, 5)
UNION ALL
SELECT
  'effect',
  owner || '/' || effect,
  state,
  since,
  next_attempt_at,
  parked_at,
  attempts,
  last_error,
  CASE
    WHEN state = 'parked' THEN 'an operator must retry or skip it'
    WHEN state = 'delayed' THEN 'its time has not come'
    WHEN waits_for IS NOT NULL THEN 'it waits for effect ' || waits_for
    WHEN relay IS NOT NULL AND next_attempt_at > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN 'relay ' || relay || ' publishes it'
    WHEN last_error IS NOT NULL THEN 'it has failed, and is tried again'
    ELSE 'no relay has claimed it'
  END,
  subject
FROM {p}pending_effects
UNION ALL
SELECT
  'delivery',
  message,
  state,
  received_at,
  NULL,
  CASE WHEN state IN ('effect_indeterminate', 'terminal_failure') THEN COALESCE(reserved_at, received_at) END,
  attempts,
  reason,
  CASE
    WHEN state = 'effect_indeterminate' THEN 'nobody knows whether it had its effect'
    WHEN state = 'terminal_failure' THEN 'it was given up'
    WHEN state = 'pending_effect' THEN 'a relay must publish its effect'
    WHEN worker IS NOT NULL AND lease_until > strftime('%Y-%m-%d %H:%M:%f', 'now') THEN 'worker ' || worker || ' handles it'
    ELSE 'the broker must deliver it again'
  END,
  subject
FROM {p}deliveries
WHERE state IN ('received', 'reserved', 'pending_effect', 'effect_indeterminate', 'effect_confirmed', 'terminal_failure')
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
  subject
FROM {p}stuck_partitions;
