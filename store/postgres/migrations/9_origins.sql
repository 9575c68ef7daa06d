ALTER TABLE {s}.outbox
  ADD COLUMN cause text COLLATE "C",
  ADD COLUMN tenant text COLLATE "C",
  ADD COLUMN has_origin bigint;
COMMENT ON COLUMN {s}.outbox.cause IS 'what has sent it, as in message/HANDLER/ID or job/ID';
COMMENT ON COLUMN {s}.outbox.tenant IS 'the namespace that it belongs to';
COMMENT ON COLUMN {s}.outbox.has_origin IS '1 if cause and tenant were stored. Otherwise an earlier release has written the row, and both are unknown';
ALTER TABLE {s}.inbox
  ADD COLUMN schema_version bigint,
  ADD COLUMN codec_version bigint;
COMMENT ON COLUMN {s}.inbox.schema_version IS 'of the message, if its fingerprint binds versions';
COMMENT ON COLUMN {s}.inbox.codec_version IS 'of the message, if its fingerprint binds versions';
