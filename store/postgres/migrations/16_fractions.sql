-- A numeric column that holds a quotient has more digits than a 64-bit float. prepare_new_job refuses such a number, and so the
-- user's own row if a trigger sends it with to_jsonb(NEW). This function rounds fractions first, and leaves all other text as it is.
-- An integer that a float would change may be an id, so it stays refused.
CREATE FUNCTION {s}.approximate_fractions() RETURNS trigger LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp SET extra_float_digits = 1 AS $$
DECLARE
  -- A string, a number, or what is between those. The pieces of valid JSON add up to the whole text.
  piece CONSTANT text := E'"(?:[^"\\\\]|\\\\.)*"|-?[0-9][0-9.eE+-]*|[^"0-9-]+';
BEGIN
  PERFORM NEW.payload::json;
  SELECT string_agg(CASE
    WHEN tokens[1] !~ '^-?[0-9.]{17}' THEN tokens[1]
    WHEN tokens[1]::numeric = trunc(tokens[1]::numeric) THEN tokens[1]
    WHEN abs(tokens[1]::numeric) NOT BETWEEN 5e-324 AND 1.7976931348623157e308 THEN tokens[1]
    WHEN tokens[1]::numeric = tokens[1]::float8::text::numeric THEN tokens[1]
    ELSE tokens[1]::float8::text
  END, '' ORDER BY place) INTO NEW.payload
  FROM regexp_matches(NEW.payload, piece, 'g') WITH ORDINALITY AS pieces (tokens, place);
  RETURN NEW;
END $$;

-- Triggers fire in the order of their names, so this one comes before prepare_new_job.
CREATE TRIGGER approximate_fractions BEFORE INSERT ON {s}.new_jobs FOR EACH ROW
  WHEN (NEW.inserted_at IS NULL AND pg_catalog.octet_length(NEW.payload) <= 1048576 AND NEW.payload ~ '[0-9.]{17}')
  EXECUTE FUNCTION {s}.approximate_fractions();
ALTER TABLE {s}.new_jobs ENABLE ALWAYS TRIGGER approximate_fractions;
