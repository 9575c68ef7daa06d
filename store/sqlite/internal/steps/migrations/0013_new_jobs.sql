-- The columns up to tracestate are public. They have the type ANY, so that the triggers see the values as the caller has bound them.
-- All programs that open the file parse these triggers, so they use only the syntax that SQLite 3.37 has.
CREATE TABLE {p}new_jobs (
  -- Any program can insert a row here in its own transaction. A worker turns it into a job, and deletes it.
  kind        ANY, -- of the job, or countersign.flow: and the name of a flow
  payload     ANY, -- in JSON
  id          ANY, -- the same kind and id are the same job. Without one, each row is a new job
  run_at      ANY, -- when the job is due
  delay       ANY, -- from the insert until the job is due
  priority    ANY, -- higher ones begin first
  order_key   ANY,
  unique_key  ANY,
  limit_key   ANY,
  tenant      ANY, -- the namespace of the queue
  event_store ANY,
  cause       ANY, -- what has led to the job
  traceparent ANY,
  tracestate  ANY,
  number      INTEGER PRIMARY KEY AUTOINCREMENT, -- the order of the rows. The store sets it
  inserted_at INTEGER, -- the store sets it. Unix time in µs
  due_at      INTEGER, -- the store sets it from run_at or delay. Unix time in µs
  CONSTRAINT inserted_at_is_set_by_the_store CHECK (inserted_at IS NULL OR (
    typeof(kind) = 'text' AND typeof(payload) = 'text' AND typeof(coalesce(priority, 0)) = 'integer'
    AND typeof(coalesce(id, '')) = 'text' AND typeof(coalesce(cause, '')) = 'text'
    AND typeof(coalesce(order_key, '')) = 'text' AND typeof(coalesce(unique_key, '')) = 'text' AND typeof(coalesce(limit_key, '')) = 'text'
    AND typeof(coalesce(tenant, '')) = 'text' AND typeof(coalesce(event_store, '')) = 'text'
    AND typeof(coalesce(traceparent, '')) = 'text' AND typeof(coalesce(tracestate, '')) = 'text'
  ))
) STRICT;

-- The checks are no constraints, because the caller's OR IGNORE would skip such a row in silence, also in a trigger of the caller's.
-- A row that has inserted_at is a copy of one that was checked, as from an import. The constraint above makes sure that the store can
-- read it, because it would otherwise hold up all rows.
--
-- x = CAST(x AS NUMERIC) holds for a number, and for a text that is one.
--
-- SQLite has no test for UTF-8. But GLOB reads a stray byte as one of U+0080 to U+00BF, and half a surrogate pair or a lone first byte
-- as U+FFFD, as it does U+FFFE and U+FFFF. So the tests replace the proper forms of those characters, and look for any that are left.
CREATE TRIGGER {p}new_jobs_check BEFORE INSERT ON {p}new_jobs WHEN NEW.inserted_at IS NULL
BEGIN
  SELECT CASE
    WHEN coalesce(NEW.kind, '') IN ('', 'countersign.flow:')
      THEN RAISE(ABORT, 'new_jobs refuses the row, kind_is_not_empty: give it the kind of a job')
    WHEN NEW.kind GLOB '*:give-up'
      THEN RAISE(ABORT, 'new_jobs refuses the row, kind_is_not_reserved: its kind ends with :give-up')
    WHEN NEW.id GLOB 'schedule/*' OR NEW.id GLOB 'countersign.child:' || replace(hex(zeroblob(32)), '0', '[0-9a-f]') || '/?*'
      THEN RAISE(ABORT, 'new_jobs refuses the row, id_is_not_reserved: its id is that of a schedule or of a child flow')
    WHEN length(CAST(NEW.kind AS BLOB)) > 512
      THEN RAISE(ABORT, 'new_jobs refuses the row, kind_has_at_most_512_bytes: it is too long')
    WHEN length(CAST(NEW.id AS BLOB)) > 512
      THEN RAISE(ABORT, 'new_jobs refuses the row, id_has_at_most_512_bytes: it is too long')
    WHEN length(CAST(NEW.order_key AS BLOB)) > 512
      THEN RAISE(ABORT, 'new_jobs refuses the row, order_key_has_at_most_512_bytes: it is too long')
    WHEN length(CAST(NEW.unique_key AS BLOB)) > 512
      THEN RAISE(ABORT, 'new_jobs refuses the row, unique_key_has_at_most_512_bytes: it is too long')
    WHEN length(CAST(NEW.limit_key AS BLOB)) > 512
      THEN RAISE(ABORT, 'new_jobs refuses the row, limit_key_has_at_most_512_bytes: it is too long')
    WHEN length(CAST(NEW.tenant AS BLOB)) > 512
      THEN RAISE(ABORT, 'new_jobs refuses the row, tenant_has_at_most_512_bytes: it is too long')
    WHEN length(CAST(NEW.event_store AS BLOB)) > 512
      THEN RAISE(ABORT, 'new_jobs refuses the row, event_store_has_at_most_512_bytes: it is too long')
    WHEN length(CAST(NEW.cause AS BLOB)) > 8192
      THEN RAISE(ABORT, 'new_jobs refuses the row, cause_has_at_most_8_kib: it is too long')
    WHEN NEW.priority <> '' AND NOT (NEW.priority = CAST(NEW.priority AS INTEGER) AND CAST(NEW.priority AS INTEGER) BETWEEN -1000000 AND 1000000)
      THEN RAISE(ABORT, 'new_jobs refuses the row, priority_is_within_a_million: its priority must be an integer from -1000000 to 1000000')
    WHEN NEW.delay <> '' AND NEW.delay <> CAST(NEW.delay AS NUMERIC)
      THEN RAISE(ABORT, 'new_jobs refuses the row, delay_is_seconds: its delay must be a number of seconds')
    WHEN NEW.run_at <> '' AND CAST(NEW.delay AS NUMERIC) <> 0
      THEN RAISE(ABORT, 'new_jobs refuses the row, run_at_or_delay_but_not_both: leave one of them out')
    WHEN NEW.run_at <> '' AND NOT coalesce(CASE
      WHEN NEW.run_at = CAST(NEW.run_at AS NUMERIC) THEN CAST(NEW.run_at AS NUMERIC) BETWEEN 1e8 AND 253402300799
      ELSE typeof(NEW.run_at) = 'text' AND julianday(NEW.run_at) IS NOT NULL AND date(substr(NEW.run_at, 1, 10), '+0 days') = substr(NEW.run_at, 1, 10)
    END, 0)
      THEN RAISE(ABORT, 'new_jobs refuses the row, run_at_is_a_time: its run_at must be like 2030-01-31T09:00:00+01:00, or Unix time in seconds')
    WHEN NEW.run_at < '0001-01-02' AND NEW.run_at GLOB '0???-*' OR CAST(NEW.delay AS NUMERIC) + strftime('%s', 'now') NOT BETWEEN -62135510400 AND 253402300799
      THEN RAISE(ABORT, 'new_jobs refuses the row, time_is_in_the_years_1_to_9999: its run_at or its delay is out of range')
  END;

  SELECT RAISE(ABORT, 'new_jobs refuses the row, names_are_texts: its kind, id, keys, tenant, event_store and cause must be UTF-8 without NUL, or whole numbers')
  FROM (
    SELECT NEW.kind AS name UNION ALL SELECT NEW.id UNION ALL SELECT NEW.order_key UNION ALL SELECT NEW.unique_key
    UNION ALL SELECT NEW.limit_key UNION ALL SELECT NEW.tenant UNION ALL SELECT NEW.event_store UNION ALL SELECT NEW.cause
  )
  WHERE CASE typeof(name)
    WHEN 'blob' THEN 1
    WHEN 'real' THEN name <> round(name) OR abs(name) > 9007199254740991
    WHEN 'text' THEN instr(CAST(name AS BLOB), x'00')
      OR replace(replace(replace(replace(name, char(65533), '.'), char(65534), '.'), char(65535), '.'), x'c2', x'c3')
        GLOB '*[' || char(128, 45, 191, 65533) || ']*'
  END;

  -- A blob is the bytes of a JSON text, or else JSONB, which only a newer SQLite makes and reads.
  SELECT CASE
    WHEN length(CAST(document AS BLOB)) > 1048576
      THEN RAISE(ABORT, 'new_jobs refuses the row, payload_has_at_most_1_mib: it is too large')
    WHEN document IS NULL OR NOT json_valid(document) OR instr(CAST(document AS BLOB), x'00')
      THEN RAISE(ABORT, 'new_jobs refuses the row, payload_is_json: its payload must be one JSON value, of at most 512 levels')
    -- The paths of json_tree would take quadratic time. So this adds the levels that 512 lack to the parser's limit, which is 1000,
    -- or 2000 before SQLite 3.42.
    WHEN length(document) > 1024 AND (
      SELECT json_valid(replace(levels, '0', '[') || '1' || replace(levels, '0', ']'))
        AND NOT json_valid(replace(levels, '0', '[') || document || replace(levels, '0', ']'))
      FROM (SELECT printf('%0*d', iif(json_valid(printf('%.2000c%.2000c', '[', ']')), 2000, 1000) - 512, 0) AS levels)
    )
      THEN RAISE(ABORT, 'new_jobs refuses the row, payload_has_at_most_512_levels: its payload is nested too deeply')
    WHEN length(document) > 400000 AND (SELECT count(*) FROM json_tree(document)) > 200000
      THEN RAISE(ABORT, 'new_jobs refuses the row, payload_has_at_most_200000_values: its payload has too many values for a schema to be applied')
    WHEN EXISTS (
      SELECT 1 FROM (SELECT coalesce(key, '') || ' ' || coalesce(atom, '') AS texts FROM json_tree(replace(document, '\u0000', '\ue000 in place of NUL')))
      WHERE replace(replace(replace(replace(texts, char(65533), '.'), char(65534), '.'), char(65535), '.'), x'c2', x'c3')
        GLOB '*[' || char(128, 45, 191, 65533) || ']*'
    )
      THEN RAISE(ABORT, 'new_jobs refuses the row, payload_is_unicode: its payload has half a surrogate pair, or is not UTF-8')
    WHEN EXISTS (
      SELECT 1 FROM json_tree(replace(document, '\u0000', '\ue000 in place of NUL')) WHERE typeof(key) = 'text' GROUP BY parent, key HAVING count(*) > 1
    )
      THEN RAISE(ABORT, 'new_jobs refuses the row, payload_has_unique_names: an object in its payload has a name twice')
    -- SQLite shows numbers only after rounding them. So this splits the text at its quotes, and every other piece at its punctuation.
    WHEN (document GLOB '*' || replace(hex(zeroblob(9)), '0', '[0-9.]') || '*' OR document GLOB '*[0-9][eE]*') AND EXISTS (
      SELECT 1
      FROM json_each('["' || replace(replace(replace(replace(json(document), '\\', ''), '\"', ''), '\', ''), '"', '","') || '"]') piece,
        json_each('["' || replace(replace(replace(replace(replace(replace(piece.atom, ':', ''), '[', ''), ']', ''), '{', ''), '}', ''), ',', '","') || '"]') token
      WHERE piece.key % 2 = 0 AND token.atom GLOB '[0-9-]*' AND CASE
        WHEN token.atom NOT GLOB '*[.eE]*' AND typeof(json_extract(token.atom, '$')) = 'integer' THEN 0
        WHEN token.atom NOT GLOB '*[.eE-]*' AND (length(token.atom), token.atom) <= (20, '18446744073709551615') THEN 0
        ELSE abs(CAST(token.atom AS REAL)) = 9e999
          OR length(trim(replace(substr(token.atom, 1, instr(lower(token.atom) || 'e', 'e') - 1), '.', ''), '-0'))
            > iif(CAST(token.atom AS REAL) = 0, 0, 17)
      END
    )
      THEN RAISE(ABORT, 'new_jobs refuses the row, payload_has_exact_numbers: its payload has a number that a 64-bit float would change: round it, or write it as a string')
  END
  FROM (
    SELECT CASE
      WHEN typeof(NEW.payload) = 'blob' AND NOT json_valid(CAST(NEW.payload AS TEXT)) THEN json(NEW.payload) ELSE CAST(NEW.payload AS TEXT)
    END AS document
  );
END;

-- This gives the row the form in which the store reads it. Drivers for JavaScript bind whole numbers as reals.
CREATE TRIGGER {p}new_jobs_prepare AFTER INSERT ON {p}new_jobs WHEN NEW.inserted_at IS NULL
BEGIN
  UPDATE {p}new_jobs SET
    payload = CASE WHEN typeof(payload) = 'blob' AND NOT json_valid(CAST(payload AS TEXT)) THEN json(payload) ELSE CAST(payload AS TEXT) END,
    kind = nullif(CAST(iif(typeof(kind) = 'real', CAST(kind AS INTEGER), kind) AS TEXT), ''),
    id = nullif(CAST(iif(typeof(id) = 'real', CAST(id AS INTEGER), id) AS TEXT), ''),
    order_key = nullif(CAST(iif(typeof(order_key) = 'real', CAST(order_key AS INTEGER), order_key) AS TEXT), ''),
    unique_key = nullif(CAST(iif(typeof(unique_key) = 'real', CAST(unique_key AS INTEGER), unique_key) AS TEXT), ''),
    limit_key = nullif(CAST(iif(typeof(limit_key) = 'real', CAST(limit_key AS INTEGER), limit_key) AS TEXT), ''),
    tenant = nullif(CAST(iif(typeof(tenant) = 'real', CAST(tenant AS INTEGER), tenant) AS TEXT), ''),
    event_store = nullif(CAST(iif(typeof(event_store) = 'real', CAST(event_store AS INTEGER), event_store) AS TEXT), ''),
    cause = nullif(CAST(iif(typeof(cause) = 'real', CAST(cause AS INTEGER), cause) AS TEXT), ''),
    priority = nullif(CAST(priority AS INTEGER), 0),
    -- A bad trace is no reason to lose an order.
    traceparent = CASE WHEN typeof(traceparent) = 'text' AND length(CAST(traceparent AS BLOB)) BETWEEN 1 AND 512 AND traceparent NOT GLOB '*[^ -~]*' THEN traceparent END,
    tracestate = CASE WHEN typeof(tracestate) = 'text' AND length(CAST(tracestate AS BLOB)) BETWEEN 1 AND 512 AND tracestate NOT GLOB '*[^ -~]*' THEN tracestate END,
    inserted_at = CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER) * 1000,
    due_at = 1000 * CAST(round(1000 * CASE
      WHEN run_at = CAST(run_at AS NUMERIC) THEN CAST(run_at AS NUMERIC)
      WHEN run_at <> '' THEN (julianday(run_at) - 2440587.5) * 86400
      ELSE (julianday('now') - 2440587.5) * 86400 + nullif(CAST(delay AS NUMERIC), 0)
    END) AS INTEGER)
  WHERE number = NEW.number;
END;

CREATE TRIGGER {p}new_jobs_fixed BEFORE UPDATE ON {p}new_jobs WHEN OLD.inserted_at IS NOT NULL
BEGIN
  SELECT RAISE(ABORT, 'a row of new_jobs can''t be changed: delete it, and insert another one');
END;
