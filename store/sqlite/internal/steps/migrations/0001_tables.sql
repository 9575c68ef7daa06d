-- SQLite keeps the comments inside CREATE TABLE, and .schema shows them. Those of Postgres are the same: a test compares them.
--
-- Ids are compared byte by byte (the collation BINARY of a UTF-8 database). Optional values are null. Times are the store's,
-- in microseconds since 1970 in UTC.

CREATE TABLE {p}owners (
  -- Durable owners: each has a position and a fence. The rows of an owner in other tables begin with owner_key.
  owner_key INTEGER PRIMARY KEY, -- never changes
  owner_id  TEXT NOT NULL,
  mode      INTEGER NOT NULL, -- 1 event history, 2 snapshot
  position  INTEGER NOT NULL, -- how many steps the owner has made
  fence     INTEGER NOT NULL, -- a request must have this number to write to the owner
  moved     INTEGER, -- 1 if the owner has moved since it was listed in the feed
  number    INTEGER, -- its place in the feed, plus one
  listed    INTEGER NOT NULL, -- its position when it was listed
  closed    INTEGER, -- 1 closed by an operator, 2 erased
  pruned_through INTEGER -- inbox records of messages that were published until then may be deleted. Unix time in µs
) STRICT;
CREATE UNIQUE INDEX {p}owners_id ON {p}owners (owner_id);
CREATE INDEX {p}owners_moved ON {p}owners (moved, owner_key) WHERE moved IS NOT NULL;
CREATE INDEX {p}owners_listed ON {p}owners (number, owner_key) WHERE number IS NOT NULL;

CREATE TABLE {p}history (
  -- The events of owners.
  owner_key      INTEGER NOT NULL,
  position       INTEGER NOT NULL, -- the owner's position after the event
  schema_version INTEGER NOT NULL, -- of the payload
  codec_version  INTEGER NOT NULL, -- says how the payload is encoded
  bytes          BLOB NOT NULL, -- the payload, as the application has encoded it
  committed_at   INTEGER NOT NULL, -- Unix time in µs
  PRIMARY KEY (owner_key, position)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}snapshots (
  -- The latest state of each owner that keeps snapshots.
  owner_key      INTEGER PRIMARY KEY,
  position       INTEGER NOT NULL, -- the owner's position
  schema_version INTEGER NOT NULL, -- of the payload
  codec_version  INTEGER NOT NULL, -- says how the payload is encoded
  bytes          BLOB NOT NULL, -- the payload, as the application has encoded it
  committed_at   INTEGER NOT NULL -- Unix time in µs
) STRICT;

CREATE TABLE {p}inbox (
  -- Messages that owners have handled. A message that comes again is not handled again.
  owner_key         INTEGER NOT NULL,
  inbox_id          TEXT NOT NULL, -- the message's id
  fingerprint       BLOB NOT NULL, -- tells whether another message has the same id
  committed_through INTEGER NOT NULL, -- the owner's position after the commit
  committed_at      INTEGER NOT NULL, -- Unix time in µs
  published_at      INTEGER, -- Unix time in µs, if the sender has said it
  PRIMARY KEY (owner_key, inbox_id)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}outbox (
  -- Effects that owners have requested. Relays publish them in the order of accepted_at and effect_id. An effect is
  -- pending until it has a receipt.
  owner_key      INTEGER NOT NULL,
  effect_id      TEXT NOT NULL,
  accepted_at    INTEGER NOT NULL, -- the owner's position after the commit
  kind           TEXT NOT NULL,
  not_before     INTEGER, -- not to be published earlier. Unix time in µs
  schema_version INTEGER NOT NULL, -- of the payload
  codec_version  INTEGER NOT NULL, -- says how the payload is encoded
  bytes          BLOB NOT NULL, -- the payload, as the application has encoded it
  phase          INTEGER, -- 1 queued, 2 delayed, 3 parked: an operator must decide; null if it has a receipt
  receipt_id     TEXT, -- null while the effect is pending
  committed_at   INTEGER NOT NULL, -- Unix time in µs
  trace          TEXT, -- of the commit: see countersign.Telemetry
  PRIMARY KEY (owner_key, effect_id)
) STRICT, WITHOUT ROWID;
CREATE INDEX {p}outbox_pending ON {p}outbox (owner_key, phase, accepted_at, effect_id) WHERE phase IS NOT NULL;

CREATE TABLE {p}receipts (
  -- How the effects of owners have ended. An effect has one receipt.
  owner_key      INTEGER NOT NULL,
  receipt_id     TEXT NOT NULL,
  effect_id      TEXT NOT NULL,
  outcome        TEXT NOT NULL, -- applied or rejected
  recorded_at    INTEGER NOT NULL, -- the owner's position
  fence          INTEGER NOT NULL, -- of the owner at that time
  schema_version INTEGER NOT NULL, -- of the payload
  codec_version  INTEGER NOT NULL, -- says how the payload is encoded
  bytes          BLOB NOT NULL, -- the payload, as the application has encoded it
  committed_at   INTEGER NOT NULL, -- Unix time in µs
  PRIMARY KEY (owner_key, receipt_id)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}event_stores (
  -- Event stores. Each has definitions and namespaces.
  event_store TEXT NOT NULL PRIMARY KEY,
  revision    INTEGER NOT NULL, -- grows with each change of a definition
  constraints INTEGER NOT NULL, -- the revision of the last change of a constraint
  changed_at  INTEGER NOT NULL -- when a definition has changed last. Unix time in µs
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}definitions (
  -- Event types and constraints of event stores.
  event_store      TEXT NOT NULL,
  kind             TEXT NOT NULL,
  name             TEXT NOT NULL,
  generation       INTEGER NOT NULL, -- of an event type; 0 for a constraint
  body             BLOB NOT NULL, -- the schema, or the constraint as JSON; empty for a removed constraint
  first_revision   INTEGER NOT NULL, -- that has registered the name
  changed_revision INTEGER NOT NULL, -- that has changed it last
  PRIMARY KEY (event_store, kind, name, generation)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}sequences (
  -- Sequences of events. The last three columns say how far the constraint index is.
  sequence_key INTEGER PRIMARY KEY,
  event_store  TEXT NOT NULL,
  namespace    TEXT NOT NULL,
  name         TEXT NOT NULL,
  next         INTEGER NOT NULL, -- the number of the next event
  indexed      INTEGER NOT NULL, -- the constraints that the index is complete for, as in event_stores
  building     INTEGER NOT NULL, -- the constraints that it is being rebuilt for
  through      INTEGER NOT NULL -- while it is rebuilt: the first event that is not indexed
) STRICT;
CREATE UNIQUE INDEX {p}sequences_name ON {p}sequences (event_store, namespace, name);

CREATE TABLE {p}events (
  -- The event log.
  sequence_key   INTEGER NOT NULL,
  number         INTEGER NOT NULL, -- in its sequence. It has 64 bits without a sign: one above 2^63-1 is stored as the negative number with the same bits
  type           TEXT NOT NULL,
  generation     INTEGER NOT NULL, -- of the type
  source         TEXT NOT NULL, -- what the event is about
  source_type    TEXT,
  stream_type    TEXT,
  stream_id      TEXT,
  subject        TEXT, -- whose personal data is in the content
  tags           BLOB, -- name, NUL, value, NUL and so on. Table event_tags finds events by a tag
  content        BLOB NOT NULL, -- JSON. If the first byte is 1, it is encrypted
  occurred       INTEGER NOT NULL, -- Unix time in µs
  correlation_id TEXT,
  causation_id   TEXT,
  caused_by      TEXT, -- the person or system that has caused it
  PRIMARY KEY (sequence_key, number)
) STRICT;
CREATE INDEX {p}events_source ON {p}events (sequence_key, source, number);
CREATE INDEX {p}events_type ON {p}events (sequence_key, type, number);
CREATE INDEX {p}events_source_type ON {p}events (sequence_key, source_type, number) WHERE source_type IS NOT NULL;
CREATE INDEX {p}events_stream_type ON {p}events (sequence_key, stream_type, number) WHERE stream_type IS NOT NULL;
CREATE INDEX {p}events_stream_id ON {p}events (sequence_key, stream_id, number) WHERE stream_id IS NOT NULL;

CREATE TABLE {p}event_tags (
  -- Finds events by their tags.
  sequence_key INTEGER NOT NULL,
  tag          BLOB NOT NULL, -- name, NUL, value
  number       INTEGER NOT NULL, -- of the event
  PRIMARY KEY (sequence_key, tag, number)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}claims (
  -- The constraint index. In one index a source has one value, and a value has one source.
  sequence_key INTEGER NOT NULL,
  index_key    BLOB NOT NULL, -- a hash of the constraint and its scope
  source       TEXT NOT NULL,
  value_key    BLOB NOT NULL, -- a hash of the value
  number       INTEGER NOT NULL, -- of the event that claims the value
  PRIMARY KEY (sequence_key, index_key, source)
) STRICT, WITHOUT ROWID;
CREATE UNIQUE INDEX {p}claims_value ON {p}claims (sequence_key, index_key, value_key);

CREATE TABLE {p}effect_receipts (
  -- The first committed outcome of each effect of an occurrence: see package receipt.
  event_store TEXT NOT NULL,
  namespace   TEXT NOT NULL,
  occurrence  TEXT NOT NULL, -- its id, or another id that the application has chosen
  effect      TEXT NOT NULL,
  outcome     TEXT NOT NULL, -- appended, no_events or refused
  sequence    TEXT, -- of the events, if any were appended
  first       INTEGER NOT NULL, -- number of the first event, else 0
  last        INTEGER NOT NULL, -- number of the last event, else 0
  reasons     BLOB, -- of a refusal: a JSON array
  epoch       INTEGER NOT NULL, -- of the attempt that was recorded
  recorded_at INTEGER NOT NULL, -- Unix time in µs
  response    BLOB, -- JSON
  PRIMARY KEY (event_store, namespace, occurrence, effect)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}observers (
  -- Observers of sequences, and how far they are.
  observer_key  INTEGER PRIMARY KEY,
  event_store   TEXT NOT NULL,
  namespace     TEXT NOT NULL,
  sequence      TEXT NOT NULL,
  name          TEXT NOT NULL,
  next          INTEGER NOT NULL, -- events with a lower number are handled, or belong to a row of observer_partitions
  replay_before INTEGER NOT NULL, -- during a replay: events with a lower number were handled before
  incarnation   INTEGER NOT NULL, -- the sequence_key that next belongs to, or 0
  fence         INTEGER NOT NULL, -- a runner must have this number to store progress
  holder        TEXT, -- the runner that has the lease
  lease_until   INTEGER NOT NULL -- Unix time in µs
) STRICT;
CREATE UNIQUE INDEX {p}observers_name ON {p}observers (event_store, namespace, sequence, name);

CREATE TABLE {p}observer_partitions (
  -- Event sources that an observer handles beside the others, because an event has failed, hangs or is replayed.
  observer_key  INTEGER NOT NULL,
  source        TEXT NOT NULL, -- what the events are about
  next          INTEGER NOT NULL, -- the lowest number that is not handled
  replay_before INTEGER NOT NULL, -- as in observers
  attempts      INTEGER NOT NULL, -- failures since the last success, or since an operator's retry
  quarantined   INTEGER NOT NULL, -- 1 if an operator must decide
  retry_at      INTEGER NOT NULL, -- when the next retry is due. Unix time in µs
  last_error    TEXT,
  operator      TEXT, -- who has retried it last
  operator_at   INTEGER NOT NULL, -- Unix time in µs
  reason        TEXT, -- that the operator gave
  PRIMARY KEY (observer_key, source)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}observer_skips (
  -- Events that operators have skipped. Each row is that of observer_partitions at that time.
  observer_key  INTEGER NOT NULL,
  source        TEXT NOT NULL, -- what the event is about
  next          INTEGER NOT NULL, -- the event's number
  replay_before INTEGER NOT NULL, -- as in observers
  attempts      INTEGER NOT NULL, -- failures since the last success, or since an operator's retry
  quarantined   INTEGER NOT NULL, -- 1 if an operator must decide
  retry_at      INTEGER NOT NULL, -- when the next retry is due. Unix time in µs
  last_error    TEXT,
  operator      TEXT, -- who has retried it last
  operator_at   INTEGER NOT NULL, -- Unix time in µs
  reason        TEXT, -- that the operator gave
  PRIMARY KEY (observer_key, source, next)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}answers (
  -- Messages that once.Do has handled, with the first answer.
  handler     TEXT NOT NULL,
  message_id  TEXT NOT NULL, -- empty in the row that says up to when (published_at) answers of the handler may be deleted
  body_sum    BLOB NOT NULL, -- SHA-256 of the message's body
  refused     INTEGER NOT NULL, -- 1 if the handler has refused the message
  answer      BLOB NOT NULL, -- JSON, or the reason of a refusal
  answered_at INTEGER NOT NULL, -- Unix time in µs
  published_at INTEGER, -- Unix time in µs, if the sender has said it
  PRIMARY KEY (handler, message_id)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}triggers (
  -- Triggers: each names a kind of job. A revision has the schema of its payloads.
  event_store   TEXT NOT NULL,
  trigger_id    TEXT NOT NULL,
  revision      INTEGER NOT NULL,
  name          TEXT, -- for people
  schema        BLOB NOT NULL, -- JSON schema
  registered_at INTEGER NOT NULL, -- Unix time in µs
  PRIMARY KEY (event_store, trigger_id, revision)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}queues (
  -- Queues of jobs. An event store has one for each namespace, and one for the whole application.
  queue_key   INTEGER PRIMARY KEY,
  event_store TEXT NOT NULL,
  application INTEGER NOT NULL, -- 1 for the queue of the application
  namespace   TEXT NOT NULL -- empty for the queue of the application
) STRICT;
CREATE UNIQUE INDEX {p}queues_scope ON {p}queues (event_store, application, namespace);

CREATE TABLE {p}queue_triggers (
  -- The settings of a trigger in a queue. A limit of 0 is the default.
  queue_key     INTEGER NOT NULL,
  trigger_id    TEXT NOT NULL,
  attempt_limit INTEGER NOT NULL, -- failed attempts until a job is quarantined
  live_leases   INTEGER NOT NULL, -- how many jobs can be in progress at the same time
  leases        INTEGER NOT NULL, -- at least as many as are in progress
  paused_by     TEXT, -- the operator who has paused the trigger
  paused_reason TEXT,
  paused_at     INTEGER, -- Unix time in µs
  PRIMARY KEY (queue_key, trigger_id)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}occurrences (
  -- Jobs: the API calls them occurrences.
  queue_key      INTEGER NOT NULL,
  number         INTEGER NOT NULL, -- grows in the order in which jobs are recorded
  trigger_id     TEXT NOT NULL,
  phase          INTEGER NOT NULL, -- 1 ready, 2 delayed, 3 claimed, 4 completed, 5 quarantined, 6 cancelled; 14 and 16 are 4 and 6 without the payload, which was deleted
  at             INTEGER NOT NULL, -- what the jobs of a phase are ordered by: the negative priority if ready, when it is due if delayed, the end of the lease if claimed, else when it ended. Times are Unix times in µs
  attempt        INTEGER NOT NULL, -- how often it was tried, since it was recorded or an operator has retried it
  priority       INTEGER NOT NULL,
  order_key      TEXT, -- jobs with the same key run one after another
  idempotency_id TEXT NOT NULL, -- the application's id
  kind           TEXT NOT NULL, -- application, startup or shutdown
  payload        BLOB NOT NULL, -- JSON
  revision       INTEGER NOT NULL, -- of the trigger that the payload was checked with
  recorded_at    INTEGER NOT NULL, -- Unix time in µs
  not_before     INTEGER, -- as it was recorded. Unix time in µs
  due_at         INTEGER, -- from when on it can be claimed. Unix time in µs
  epoch          INTEGER NOT NULL, -- grows with each claim: only the newest one can settle the job
  worker         TEXT, -- who has claimed it last
  failed         INTEGER NOT NULL, -- 1 if the attempt of this epoch has failed
  postponed      INTEGER NOT NULL, -- how often the handler has postponed it
  last_error     TEXT,
  ended_at       INTEGER, -- Unix time in µs
  acts           BLOB, -- what operators have done, as JSON
  cause          TEXT, -- what has recorded it, as in message/HANDLER/ID
  trace          TEXT, -- see countersign.Telemetry
  PRIMARY KEY (queue_key, number)
) STRICT, WITHOUT ROWID;
CREATE INDEX {p}occurrences_agenda ON {p}occurrences (queue_key, trigger_id, phase, at, number);
CREATE INDEX {p}occurrences_order ON {p}occurrences (queue_key, trigger_id, order_key, phase, number) WHERE order_key IS NOT NULL AND ended_at IS NULL;

CREATE TABLE {p}occurrence_ids (
  -- The ids of jobs, and what a job that is recorded again is compared with. These rows never change.
  queue_key     INTEGER NOT NULL,
  occurrence_id BLOB NOT NULL, -- SHA-256 of the queue, the trigger and the application's id
  number        INTEGER NOT NULL, -- of the job in occurrences
  payload_sum   BLOB NOT NULL, -- SHA-256 of the payload
  kind          TEXT NOT NULL, -- as in occurrences
  PRIMARY KEY (queue_key, occurrence_id)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}schedules (
  -- Schedules that record jobs.
  queue_key   INTEGER NOT NULL,
  schedule_id TEXT NOT NULL,
  trigger_id  TEXT NOT NULL,
  cron        TEXT NOT NULL,
  time_zone   TEXT,
  missed      TEXT, -- what happens to missed ticks; null is last
  payload     BLOB NOT NULL, -- JSON, of each job
  through     INTEGER NOT NULL, -- ticks up to this time are recorded. Unix time in µs
  last_error  TEXT, -- why the last tick was not recorded
  PRIMARY KEY (queue_key, schedule_id)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}relay_marks (
  -- Owners that can have something to publish. A relay that finds a mark makes a row of relay_leases from it.
  kind      TEXT NOT NULL, -- of the effect
  at        INTEGER NOT NULL, -- from when on. Unix time in µs
  owner_key INTEGER NOT NULL,
  effect_id TEXT NOT NULL, -- of an effect with a time of its own, else empty
  PRIMARY KEY (kind, at, owner_key, effect_id)
) STRICT, WITHOUT ROWID;
CREATE INDEX {p}relay_marks_at ON {p}relay_marks (at, kind, owner_key, effect_id);

CREATE TABLE {p}relay_leases (
  -- Which relay publishes the effects of an owner.
  owner_key  INTEGER NOT NULL,
  kind       TEXT NOT NULL, -- of the first effect
  at         INTEGER, -- when a relay can claim the owner: now, after a pause, or when the lease ends; null if there is nothing to publish. Unix time in µs
  epoch      INTEGER NOT NULL, -- grows with each claim
  relay      TEXT, -- that holds the lease
  effect_id  TEXT, -- the first effect of the last lease
  attempts   INTEGER NOT NULL, -- to publish that effect
  last_error TEXT, -- of that effect
  given      INTEGER NOT NULL, -- the last lease has effects up to this position of the owner
  through    INTEGER NOT NULL, -- effects up to this position may have been published
  PRIMARY KEY (owner_key)
) STRICT, WITHOUT ROWID;
CREATE INDEX {p}relay_leases_kind ON {p}relay_leases (kind, at, owner_key) WHERE at IS NOT NULL;
CREATE INDEX {p}relay_leases_at ON {p}relay_leases (at, owner_key) WHERE at IS NOT NULL;

CREATE TABLE {p}parked_effects (
  -- Effects that were parked, because all attempts have failed. A row stays after an operator has decided.
  owner_key   INTEGER NOT NULL,
  effect_id   TEXT NOT NULL,
  parked_at   INTEGER NOT NULL, -- Unix time in µs
  last_error  TEXT NOT NULL,
  operator    TEXT, -- who has decided last
  reason      TEXT, -- that the operator gave
  resolved_at INTEGER, -- when the operator has decided; null while the effect is parked. Unix time in µs
  PRIMARY KEY (owner_key, effect_id)
) STRICT, WITHOUT ROWID;
CREATE INDEX {p}parked_effects_at ON {p}parked_effects (parked_at, owner_key, effect_id) WHERE resolved_at IS NULL;

CREATE TABLE {p}store (
  -- Properties of the whole store, such as its id.
  name  TEXT NOT NULL,
  value TEXT NOT NULL,
  PRIMARY KEY (name)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}checkpoints (
  -- The entries of projections, and how far each has followed an owner.
  projection TEXT NOT NULL,
  owner_id   TEXT NOT NULL,
  through    INTEGER NOT NULL, -- the owner's position
  version    INTEGER NOT NULL, -- how many facts are included
  entries    BLOB NOT NULL, -- keys and values, each with its length before it
  saved_at   INTEGER NOT NULL, -- Unix time in µs
  PRIMARY KEY (projection, owner_id)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}latest_values (
  -- Values of owners that newer ones replace.
  owner_key      INTEGER NOT NULL,
  name           TEXT NOT NULL,
  position       INTEGER NOT NULL, -- the owner's position after the commit
  schema_version INTEGER NOT NULL, -- of the payload
  codec_version  INTEGER NOT NULL, -- says how the payload is encoded
  bytes          BLOB NOT NULL, -- the payload, as the application has encoded it
  committed_at   INTEGER NOT NULL, -- Unix time in µs
  PRIMARY KEY (owner_key, name)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}evidence (
  -- What is known about the messages that a gate handles: see ack.Record.
  message_key TEXT NOT NULL, -- the contract's scope, a colon and the message's key
  listed      TEXT, -- the state, if somebody must look at it
  expires_at  INTEGER, -- when the row can be deleted; null is never. Unix time in µs
  record      TEXT NOT NULL, -- JSON
  PRIMARY KEY (message_key)
) STRICT, WITHOUT ROWID;
CREATE INDEX {p}evidence_listed ON {p}evidence (listed, message_key) WHERE listed IS NOT NULL;
CREATE INDEX {p}evidence_expires ON {p}evidence (expires_at, message_key) WHERE expires_at IS NOT NULL;

CREATE TABLE {p}refused_deliveries (
  -- Deliveries that a gate has not admitted.
  message_key         TEXT NOT NULL, -- as in evidence
  delivery            TEXT NOT NULL, -- the broker's id
  refusal             TEXT NOT NULL, -- why, in a word
  reason              TEXT, -- why the message is malformed
  fingerprint_version INTEGER NOT NULL, -- of the fingerprint
  fingerprint         BLOB NOT NULL, -- tells whether another message has the same key
  count               INTEGER NOT NULL, -- how often it was delivered
  first_at            INTEGER NOT NULL, -- Unix time in µs
  last_at             INTEGER NOT NULL, -- Unix time in µs
  expires_at          INTEGER, -- when the row can be deleted; null is never. Unix time in µs
  PRIMARY KEY (message_key, delivery)
) STRICT, WITHOUT ROWID;
CREATE INDEX {p}refused_deliveries_expires ON {p}refused_deliveries (expires_at, message_key, delivery) WHERE expires_at IS NOT NULL;

CREATE TABLE {p}closed_owners (
  -- Owners that operators have closed or erased.
  owner_key    INTEGER PRIMARY KEY,
  operator     TEXT NOT NULL, -- who has closed it
  reason       TEXT NOT NULL, -- why it was closed
  closed_at    INTEGER NOT NULL, -- Unix time in µs
  erased_by    TEXT,
  erase_reason TEXT, -- why it was erased
  erased_at    INTEGER, -- Unix time in µs
  digest       BLOB NOT NULL -- SHA-256 of the erased history, or of the snapshot
) STRICT;

CREATE TABLE {p}acts (
  -- What operators have done.
  at       INTEGER NOT NULL, -- Unix time in µs
  act_key  INTEGER NOT NULL, -- tells acts of the same time apart
  operator TEXT NOT NULL,
  action   TEXT NOT NULL, -- as in retry
  subject  TEXT NOT NULL, -- as in job/ID
  reason   TEXT NOT NULL, -- that the operator gave
  PRIMARY KEY (at, act_key)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}subject_keys (
  -- The keys of people whose data is encrypted.
  subject      TEXT NOT NULL,
  subject_key  BLOB, -- null if it was destroyed
  created_at   INTEGER NOT NULL, -- Unix time in µs
  destroyed_at INTEGER, -- Unix time in µs
  PRIMARY KEY (subject)
) STRICT, WITHOUT ROWID;
