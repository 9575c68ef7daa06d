CREATE TABLE {p}unique_keys (
  -- The latest job with each unique key. The key is free once that job has begun or ended.
  queue_key  INTEGER NOT NULL,
  trigger_id TEXT NOT NULL,
  unique_key TEXT NOT NULL,
  number     INTEGER NOT NULL, -- of the job in occurrences
  PRIMARY KEY (queue_key, trigger_id, unique_key)
) STRICT, WITHOUT ROWID;

ALTER TABLE {p}queue_triggers ADD COLUMN rate_count INTEGER /* the rate limit: so many claims in each rate_period */;
ALTER TABLE {p}queue_triggers ADD COLUMN rate_period INTEGER /* in ns */;
ALTER TABLE {p}queue_triggers ADD COLUMN rate_burst INTEGER /* how many claims can come at once after a pause */;
ALTER TABLE {p}queue_triggers ADD COLUMN rate_at INTEGER /* when a whole burst is allowed again. Unix time in µs */;
ALTER TABLE {p}queue_triggers ADD COLUMN defined TEXT /* the options of the typed job that a claim has applied last, in JSON */;

ALTER TABLE {p}occurrences ADD COLUMN unique_key TEXT /* no other job of the trigger was recorded with it while this one waited for its first attempt */;
ALTER TABLE {p}occurrences ADD COLUMN given_up_at INTEGER /* when the job that compensates for it was recorded. Unix time in µs */;

ALTER TABLE {p}schedules ADD COLUMN skip_if_unfinished INTEGER /* 1 if no tick is recorded while the job of an earlier one waits or runs */;
