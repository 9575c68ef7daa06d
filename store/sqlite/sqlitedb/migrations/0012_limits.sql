CREATE TABLE {p}limits (
  -- The named limits of jobs, as the code defines them. Claims lock these rows.
  event_store  TEXT NOT NULL,
  name         TEXT NOT NULL,
  concurrency  INTEGER, -- how many jobs can run at the same time
  rate_count   INTEGER, -- the rate limit: so many claims in each rate_period
  rate_period  INTEGER, -- in ns
  rate_burst   INTEGER, -- how many claims can come at once after a pause
  per_key      INTEGER, -- 1 if each key is counted apart
  confirmed_at INTEGER NOT NULL, -- when a worker with these values was last seen. Unix time in µs
  overridden   TEXT, -- the values that an operator has set instead, in JSON
  PRIMARY KEY (event_store, name)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}limited_triggers (
  -- The triggers whose jobs have named limits, in all queues of an event store.
  event_store  TEXT NOT NULL,
  trigger_id   TEXT NOT NULL,
  limit_names  BLOB NOT NULL, -- in JSON
  confirmed_at INTEGER NOT NULL, -- when a worker with this list was last seen. Unix time in µs
  PRIMARY KEY (event_store, trigger_id)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}limit_keys (
  -- The keys of named limits that are in use, or have values of their own.
  event_store  TEXT NOT NULL,
  name         TEXT NOT NULL,
  limit_key    TEXT NOT NULL, -- empty if the limit is not per key
  places       BLOB, -- the jobs that may be running. Many have ended
  rate_at      INTEGER, -- when a whole burst is allowed again. Unix time in µs
  paused_until INTEGER, -- a handler was throttled, so no job begins before it. Unix time in µs
  used_at      INTEGER, -- when a job has last begun or was throttled. Unix time in µs
  configured   TEXT, -- the values that the program has given this key, in JSON
  overridden   TEXT, -- the values that an operator has given this key, in JSON
  PRIMARY KEY (event_store, name, limit_key)
) STRICT, WITHOUT ROWID;

ALTER TABLE {p}schedules ADD COLUMN limit_key TEXT /* of its jobs */;
ALTER TABLE {p}queue_triggers ADD COLUMN key_turns BLOB /* which limit keys were served last, so that they take turns */;
ALTER TABLE {p}queue_triggers ADD COLUMN configured TEXT /* which settings a tenant has configured, in JSON. They outlast changes of the definition */;
ALTER TABLE {p}occurrences ADD COLUMN limit_key TEXT /* its key in a limit per key. While such a job is ready, the column at has its priority and a hash of the key */;
