CREATE TABLE {p}data_subjects (
  -- Whom a record is about, for an erasure. A row can outlast its record, until retention deletes it.
  kind         TEXT NOT NULL, -- of the record: job, answer, failure, letter, refusal, evidence or outbox
  key_a        TEXT NOT NULL, -- the job's event store, the message's handler, the delivery's key, or the effect's owner
  key_b        TEXT NOT NULL, -- the job's namespace, or the message's id
  key_c        TEXT NOT NULL, -- the job's number, or the id of the letter, the delivery or the effect
  created_at   INTEGER NOT NULL, -- of the record, if its id can be used again. Unix time in µs
  subject_hash TEXT, -- of the data subject
  tenant_hash  TEXT, -- of the tenant that has caused the record outside of its namespace
  PRIMARY KEY (kind, key_a, key_b, key_c)
) STRICT, WITHOUT ROWID;
CREATE INDEX {p}data_subjects_subject ON {p}data_subjects (subject_hash, kind, key_a, key_b, key_c) WHERE subject_hash IS NOT NULL;
CREATE INDEX {p}data_subjects_tenant ON {p}data_subjects (tenant_hash, kind, key_a, key_b, key_c) WHERE tenant_hash IS NOT NULL;

ALTER TABLE {p}new_jobs ADD COLUMN data_subject TEXT /* whom the job is about. The job keeps only a hash of it */;

-- Drivers for JavaScript bind whole numbers as reals, so the customer 42 would become "42.0", which no erasure asks for.
CREATE TRIGGER {p}new_jobs_check_subject BEFORE INSERT ON {p}new_jobs WHEN NEW.data_subject IS NOT NULL AND NEW.inserted_at IS NULL
BEGIN
  SELECT CASE
    WHEN length(CAST(NEW.data_subject AS BLOB)) > 512
      THEN RAISE(ABORT, 'new_jobs refuses the row, data_subject_has_at_most_512_bytes: it is too long')
    WHEN NEW.data_subject GLOB '*[0-9].0' AND NEW.data_subject NOT GLOB '*[^0-9.]*'
      THEN RAISE(ABORT, 'new_jobs refuses the row, data_subject_is_a_text: bind it as a string')
  END;
END;
