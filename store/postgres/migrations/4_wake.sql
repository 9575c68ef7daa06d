ALTER TABLE {s}.schedules ADD COLUMN event_store text COLLATE "C", ADD COLUMN wake_at bigint;
CREATE INDEX schedules_wake ON {s}.schedules (event_store, wake_at, queue_key, schedule_id) WHERE event_store IS NOT NULL AND wake_at IS NOT NULL;
COMMENT ON COLUMN {s}.schedules.event_store IS 'that of its queue, set if wake_at is';
COMMENT ON COLUMN {s}.schedules.wake_at IS 'a hint for workers: its next tick. Unix time in µs';

ALTER TABLE {s}.occurrences ADD COLUMN event_store text COLLATE "C", ADD COLUMN wake_at bigint;
CREATE INDEX occurrences_wake ON {s}.occurrences (event_store, wake_at, trigger_id, queue_key, number) WHERE event_store IS NOT NULL AND wake_at IS NOT NULL;
COMMENT ON COLUMN {s}.occurrences.event_store IS 'that of its queue, set if wake_at is';
COMMENT ON COLUMN {s}.occurrences.wake_at IS 'a hint for claims: 1 if it is due, the time if it is due later, 2^62 plus the time until which a cancelled job may run. Unix time in µs. A ready job without it has 2^40 added to at if it waits behind its order key';
