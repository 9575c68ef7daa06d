-- An insert into new_jobs wakes the processes that take its rows. They poll too, so a notice can be left out.
CREATE FUNCTION {s}.announce_new_jobs() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  PERFORM pg_catalog.pg_notify('{channel}', E'queue\x1f\x1fnew jobs');
  RETURN NULL;
END $$;

-- The server carries out the commits of transactions with notices one after another, each with its own wait for the disk. So only the
-- transaction that gets an advisory lock sends one, and nobody waits for that lock. A transaction with a notice can't be prepared.
CREATE TRIGGER announce_new_jobs AFTER INSERT ON {s}.new_jobs FOR EACH STATEMENT
  WHEN (CASE WHEN pg_catalog.current_setting('max_prepared_transactions') = '0' THEN pg_catalog.pg_try_advisory_xact_lock(7165074649429406257) END)
  EXECUTE FUNCTION {s}.announce_new_jobs();
