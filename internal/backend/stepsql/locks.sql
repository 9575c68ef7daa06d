-- Take all locks first, so that the migration aborts no other transaction.
--
-- Postgres checks a transaction for a deadlock once, when it has waited for deadlock_timeout. Each attempt below
-- gets all locks or releases them before any such check. Afterwards the migration waits for no reader or writer,
-- so it can't be part of a deadlock, however long it works.
SET LOCAL lock_timeout = {timeout};
DO $$
DECLARE
  blocks_traffic CONSTANT name[] := '{blocks_traffic}';
  blocks_vacuum CONSTANT name[] := '{blocks_vacuum}';
  timeout CONSTANT interval := '{timeout} ms';
  check_after CONSTANT interval := current_setting('deadlock_timeout');
  max_attempt CONSTANT interval := least('500 ms', check_after / 2, timeout / 4);
  wanted regclass[] := '{}';
  target regclass;
  entry record;
  give_up_at timestamptz;
  started_at timestamptz;
  release_at timestamptz;
  wait_ms integer;
BEGIN
  FOR entry IN
    SELECT oid, relname, relkind FROM pg_catalog.pg_class
    WHERE relnamespace = '"{schema}"'::regnamespace AND relname = ANY (blocks_traffic || blocks_vacuum)
    ORDER BY relkind DESC, oid -- views first, as their readers lock them
  LOOP
    -- Autovacuum yields only to a wait that lasts for deadlock_timeout. This one can, because it blocks no reads or writes.
    IF entry.relkind <> 'v' THEN
      EXECUTE format('LOCK TABLE %s IN SHARE UPDATE EXCLUSIVE MODE', entry.oid::regclass);
    END IF;
    IF entry.relname = ANY (blocks_traffic) THEN
      wanted := wanted || entry.oid::regclass;
    END IF;
  END LOOP;

  give_up_at := clock_timestamp() + timeout;
  LOOP
    started_at := clock_timestamp();
    -- A transaction that is already waiting, even for a row of the application, has its check earlier.
    SELECT least(started_at + max_attempt, min(waitstart) + check_after / 2) INTO release_at
    FROM pg_catalog.pg_locks
    WHERE waitstart > started_at - check_after * 1.5 AND pid IN (
      SELECT l.pid FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_database d ON d.oid = l.database WHERE d.datname = current_database());
    BEGIN
      FOREACH target IN ARRAY wanted LOOP
        -- The first wait shows how long transactions take. A much longer one is probably for a transaction that waits for us.
        wait_ms := 1000 * extract(epoch FROM CASE WHEN target = wanted[1] THEN max_attempt
          ELSE least(release_at - clock_timestamp(), clock_timestamp() - started_at + '10 ms') END);
        PERFORM set_config('lock_timeout', greatest(wait_ms, 1)::text, true);
        -- LOCK TABLE on a view would lock all its tables too. This ALTER VIEW changes nothing.
        EXECUTE (SELECT CASE WHEN relkind = 'v' THEN format('ALTER VIEW %s OWNER TO %s', target, relowner::regrole)
          ELSE format('LOCK TABLE %s %s', target, CASE WHEN wait_ms < 1 THEN 'NOWAIT' END) END
          FROM pg_catalog.pg_class WHERE oid = target);
      END LOOP;
      SET LOCAL lock_timeout = {timeout};
      RETURN;
    EXCEPTION WHEN lock_not_available OR deadlock_detected THEN -- releases the locks of this attempt
      wanted := target || array_remove(wanted, target); -- approaches the order in which the application locks
    END;
    PERFORM pg_sleep_for((clock_timestamp() - started_at) * (1 + random())); -- traffic gets most of the time
    IF clock_timestamp() >= give_up_at THEN
      RAISE lock_not_available USING MESSAGE = format('can''t lock %s, which other transactions keep using (server pids: %s)', target,
        ARRAY(SELECT DISTINCT l.pid FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_database d ON d.oid = l.database
          WHERE d.datname = current_database() AND l.relation = target AND l.granted AND l.pid <> pg_backend_pid()));
    END IF;
  END LOOP;
END $$;
