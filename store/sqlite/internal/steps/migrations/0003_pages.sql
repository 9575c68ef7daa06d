-- SQLite puts the text of a new column into its CREATE TABLE. So the comment of such a column has no line of its own.

CREATE TABLE {p}paged_checkpoints (
  -- Large checkpoints, whose entries are in checkpoint_pages. Of this row and that in checkpoints, the one with the greater position counts.
  projection   TEXT NOT NULL,
  owner_id     TEXT NOT NULL,
  observer_key INTEGER NOT NULL, -- of the projection. With another key, the projection was dropped, and the row does not count
  through      INTEGER NOT NULL, -- the owner's position
  version      INTEGER NOT NULL, -- how many facts are included
  pages        INTEGER NOT NULL, -- how many pages the entries are spread over
  size         INTEGER NOT NULL, -- the bytes of all keys and values
  saved_at     INTEGER NOT NULL, -- Unix time in µs
  PRIMARY KEY (projection, owner_id)
) STRICT, WITHOUT ROWID;

CREATE TABLE {p}checkpoint_pages (
  -- The entries of paged_checkpoints. An empty page has no row.
  projection TEXT NOT NULL,
  owner_id   TEXT NOT NULL,
  page       INTEGER NOT NULL, -- from 0; a hash of its key decides the page of an entry
  entries    BLOB NOT NULL, -- keys and values, each with its length before it
  PRIMARY KEY (projection, owner_id, page)
) STRICT, WITHOUT ROWID;

ALTER TABLE {p}observers ADD COLUMN paged_next INTEGER /* of a projection with pages: its cursor, plus one. Then next is for releases that know no pages */;
ALTER TABLE {p}observers ADD COLUMN paging_fence INTEGER /* of a projection: the last fence of a release that knows pages */;
ALTER TABLE {p}observers ADD COLUMN paging_from INTEGER /* of a projection: until then it writes whole checkpoints. Unix time in µs */;
