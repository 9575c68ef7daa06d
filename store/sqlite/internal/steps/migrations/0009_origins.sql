ALTER TABLE {p}outbox ADD COLUMN cause TEXT /* what has sent it, as in message/HANDLER/ID or job/ID */;
ALTER TABLE {p}outbox ADD COLUMN tenant TEXT /* the namespace that it belongs to */;
ALTER TABLE {p}outbox ADD COLUMN has_origin INTEGER /* 1 if cause and tenant were stored. Otherwise an earlier release has written the row, and both are unknown */;
ALTER TABLE {p}inbox ADD COLUMN schema_version INTEGER /* of the message, if its fingerprint binds versions */;
ALTER TABLE {p}inbox ADD COLUMN codec_version INTEGER /* of the message, if its fingerprint binds versions */;
