CREATE TABLE {s}.paged_checkpoints (
  projection   text COLLATE "C" NOT NULL,
  owner_id     text COLLATE "C" NOT NULL,
  observer_key bigint NOT NULL,
  through      bigint NOT NULL,
  version      bigint NOT NULL,
  pages        bigint NOT NULL,
  size         bigint NOT NULL,
  saved_at     bigint NOT NULL,
  PRIMARY KEY (projection, owner_id)
) WITH (fillfactor = 50);
COMMENT ON TABLE {s}.paged_checkpoints IS 'Large checkpoints, whose entries are in checkpoint_pages. Of this row and that in checkpoints, the one with the greater position counts.';
COMMENT ON COLUMN {s}.paged_checkpoints.observer_key IS 'of the projection. With another key, the projection was dropped, and the row does not count';
COMMENT ON COLUMN {s}.paged_checkpoints.through IS 'the owner''s position';
COMMENT ON COLUMN {s}.paged_checkpoints.version IS 'how many facts are included';
COMMENT ON COLUMN {s}.paged_checkpoints.pages IS 'how many pages the entries are spread over';
COMMENT ON COLUMN {s}.paged_checkpoints.size IS 'the bytes of all keys and values';
COMMENT ON COLUMN {s}.paged_checkpoints.saved_at IS 'Unix time in µs';

CREATE TABLE {s}.checkpoint_pages (
  projection text COLLATE "C" NOT NULL,
  owner_id   text COLLATE "C" NOT NULL,
  page       bigint NOT NULL,
  entries    bytea NOT NULL,
  PRIMARY KEY (projection, owner_id, page)
);
COMMENT ON TABLE {s}.checkpoint_pages IS 'The entries of paged_checkpoints. An empty page has no row.';
COMMENT ON COLUMN {s}.checkpoint_pages.page IS 'from 0; a hash of its key decides the page of an entry';
COMMENT ON COLUMN {s}.checkpoint_pages.entries IS 'keys and values, each with its length before it';

-- The new tables get the privileges of checkpoints, because the application may have another role than the migration.
DO $$
DECLARE
  granted record;
BEGIN
  FOR granted IN
    SELECT a.privilege_type, CASE WHEN a.grantee = 0 THEN 'PUBLIC' ELSE a.grantee::pg_catalog.regrole::text END AS grantee
    FROM pg_catalog.pg_class c, pg_catalog.aclexplode(COALESCE(c.relacl, pg_catalog.acldefault('r', c.relowner))) a
    WHERE c.oid = '{s}.checkpoints'::pg_catalog.regclass
      AND a.grantee <> (SELECT relowner FROM pg_catalog.pg_class WHERE oid = '{s}.paged_checkpoints'::pg_catalog.regclass)
  LOOP
    EXECUTE pg_catalog.format('GRANT %s ON {s}.paged_checkpoints, {s}.checkpoint_pages TO %s', granted.privilege_type, granted.grantee);
  END LOOP;
END $$;

ALTER TABLE {s}.observers ADD COLUMN paged_next bigint, ADD COLUMN paging_fence bigint, ADD COLUMN paging_from bigint;
COMMENT ON COLUMN {s}.observers.paged_next IS 'of a projection with pages: its cursor, plus one. Then next is for releases that know no pages';
COMMENT ON COLUMN {s}.observers.paging_fence IS 'of a projection: the last fence of a release that knows pages';
COMMENT ON COLUMN {s}.observers.paging_from IS 'of a projection: until then it writes whole checkpoints. Unix time in µs';
