-- For SQLite and Postgres. store/mongo/convert.go has the same mapping for documents.

-- An owner counts as moved, so that the feed lists it for projections.
INSERT INTO {new}owners (owner_key, owner_id, mode, position, fence, moved, listed)
SELECT owner_key, owner_id, mode, position, fence, CASE WHEN position > 0 THEN 1 END, 0 FROM {old}owners;

INSERT INTO {new}history (owner_key, position, schema_version, codec_version, bytes, committed_at)
SELECT owner_key, position, schema_version, codec_version, bytes, {now} FROM {old}history;

INSERT INTO {new}snapshots (owner_key, position, schema_version, codec_version, bytes, committed_at)
SELECT owner_key, position, schema_version, codec_version, bytes, {now} FROM {old}snapshots;

INSERT INTO {new}inbox (owner_key, inbox_id, fingerprint, committed_through, committed_at)
SELECT owner_key, inbox_id, fingerprint, committed_through, {now} FROM {old}inbox;

-- An effect without a receipt is queued, and a mark leads relays to its owner.
INSERT INTO {new}outbox (owner_key, effect_id, accepted_at, kind, schema_version, codec_version, bytes, phase, receipt_id, committed_at)
SELECT owner_key, effect_id, accepted_at, '', schema_version, codec_version, bytes, CASE WHEN receipt_id IS NULL THEN 1 END, receipt_id, {now}
FROM {old}outbox;

INSERT INTO {new}receipts (owner_key, receipt_id, effect_id, outcome, recorded_at, fence, schema_version, codec_version, bytes, committed_at)
SELECT owner_key, receipt_id, effect_id, outcome, recorded_at, fence, schema_version, codec_version, bytes, {now} FROM {old}receipts;

-- Event stores without a revision and sequences without events had rows only to be locked.
INSERT INTO {new}event_stores (event_store, revision, constraints, changed_at)
SELECT event_store, revision, constraints, {now} FROM {old}event_stores WHERE revision <> 0;

INSERT INTO {new}sequences (sequence_key, event_store, namespace, name, next, indexed, building, through)
SELECT sequence_key, event_store, namespace, name, next, indexed, building, through FROM {old}sequences WHERE next <> 0;

-- The revisions of a definition were not stored. With the earliest and the latest possible one, a complete constraint
-- index stays, and an outdated one is rebuilt for all constraints.
INSERT INTO {new}definitions (event_store, kind, name, generation, body, first_revision, changed_revision)
SELECT d.event_store, d.kind, d.name, d.generation, d.body, 1, CASE WHEN d.kind = 'constraint' THEN s.constraints ELSE s.revision END
FROM {old}definitions d LEFT JOIN {old}event_stores s ON s.event_store = d.event_store;

INSERT INTO {new}events (sequence_key, number, type, generation, source, source_type, stream_type, stream_id,
  subject, tags, content, occurred, correlation_id, causation_id, caused_by)
SELECT sequence_key, number, {event_type}, generation, source, nullif(source_type, ''), nullif(stream_type, ''), nullif(stream_id, ''),
  nullif(subject, ''), {event_tags}, content, occurred, nullif(correlation_id, ''), nullif(causation_id, ''), nullif(caused_by, '')
FROM {old}events;

INSERT INTO {new}event_tags (sequence_key, tag, number)
SELECT sequence_key, tag, number FROM {old}event_tags;

INSERT INTO {new}claims (sequence_key, index_key, source, value_key, number)
SELECT sequence_key, index_key, source, {claim_value}, number FROM {old}claims;

INSERT INTO {new}effect_receipts (event_store, namespace, occurrence, effect, outcome, sequence, first, last,
  reasons, epoch, recorded_at, response)
SELECT event_store, namespace, {occurrence}, effect, outcome, nullif(sequence, ''), coalesce(first, 0), coalesce(last, 0),
  nullif(reasons, ''), epoch, recorded_at, nullif(response, '')
FROM {old}effect_receipts;

-- An observer's next save stores the incarnation.
INSERT INTO {new}observers (observer_key, event_store, namespace, sequence, name, next, replay_before, incarnation, fence, holder, lease_until)
SELECT observer_key, event_store, namespace, sequence, name, next, replay_before, 0, fence, nullif(holder, ''), lease_until FROM {old}observers;

INSERT INTO {new}observer_partitions (observer_key, source, next, replay_before, attempts, quarantined, retry_at,
  last_error, operator, operator_at)
SELECT observer_key, source, {partition_next}, replay_before, attempts, quarantined, retry_at,
  nullif(last_error, ''), nullif(operator, ''), operator_at
FROM {old}observer_partitions;
