ALTER TABLE {p}schedules ADD COLUMN event_store TEXT /* that of its queue, set if wake_at is */;
ALTER TABLE {p}schedules ADD COLUMN wake_at INTEGER /* a hint for workers: its next tick. Unix time in µs */;
CREATE INDEX {p}schedules_wake ON {p}schedules (event_store, wake_at, queue_key, schedule_id) WHERE event_store IS NOT NULL AND wake_at IS NOT NULL;

ALTER TABLE {p}occurrences ADD COLUMN event_store TEXT /* that of its queue, set if wake_at is */;
ALTER TABLE {p}occurrences ADD COLUMN wake_at INTEGER /* a hint for claims: 1 if it is due, the time if it is due later, 2^62 plus the time until which a cancelled job may run. Unix time in µs. A ready job without it has 2^40 added to at if it waits behind its order key */;
CREATE INDEX {p}occurrences_wake ON {p}occurrences (event_store, wake_at, trigger_id, queue_key, number) WHERE event_store IS NOT NULL AND wake_at IS NOT NULL;
