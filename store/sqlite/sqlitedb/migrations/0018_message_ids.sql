-- This step begins the eighth format. Releases up to 0.13 would handle a message again whose id is only in message_ids.
CREATE TABLE {p}message_ids (
  -- The kinds of answered messages, and the ids that pruning has left in place of their answers.
  handler      TEXT NOT NULL,
  message_id   TEXT NOT NULL,
  answered_at  INTEGER NOT NULL, -- as in answers. Unix time in µs
  kind_sum     INTEGER, -- a hash of the message's kind
  keeps_id     INTEGER, -- 1 if the message had no time, so that pruning leaves its id
  body_sum     BLOB, -- SHA-256 of the message's body. Like the next two, it is set once pruning has deleted the answer
  refused      INTEGER, -- 1 if the handler has refused the message
  published_at INTEGER, -- Unix time in µs
  PRIMARY KEY (handler, message_id)
) STRICT, WITHOUT ROWID;

ALTER TABLE {p}dead_letters ADD COLUMN kind_sum INTEGER /* a hash of the message's kind, as in message_ids */;
ALTER TABLE {p}dead_letters ADD COLUMN pruning TEXT /* spared if the letter can be replayed at any age, and exposed if it is lost to the watermark of its handler */;
ALTER TABLE {p}refused_deliveries ADD COLUMN kind_sum INTEGER /* a hash of the message's kind, as in message_ids */;
