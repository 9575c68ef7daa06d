package sqlitedb

import (
	"context"
	"database/sql"
	"errors"

	lib "modernc.org/sqlite/lib"
)

// SQLite writes large statement journals and sorts to temporary files. On Unix, it takes the first writable folder of
// temp_store_directory, $SQLITE_TMPDIR, $TMPDIR, /var/tmp, /usr/tmp, /tmp and the working directory. Without one, such statements
// fail, unless temp_store is MEMORY. That is only the fallback, because large sorts then need memory.
//
// The store asks SQLite instead of repeating this search. ncruces' driver and Windows have other rules, and modernc's driver has its own
// copy of the environment.

// noTempFolder is the reason of the error on a caller's connection, whose settings the store does not change.
const noTempFolder = "SQLite has no writable temporary folder: set SQLITE_TMPDIR to one, or set PRAGMA temp_store = MEMORY on your connections"

// A database without a name is a temporary file, which SQLite creates when the cache overflows.
const (
	attachProbe = "ATTACH '' AS countersign_probe"
	shrinkProbe = "PRAGMA countersign_probe.cache_size = 1"
	fillProbe   = "CREATE TABLE countersign_probe.filler AS SELECT zeroblob(100000)"
	detachProbe = "DETACH countersign_probe"
)

// lacksTempFolder reports whether a connection fails to create a temporary file. exec runs a statement on it, outside of a transaction.
func lacksTempFolder(exec func(statement string) error) (bool, error) {
	if err := exec(attachProbe); err != nil {
		if code(err) == lib.SQLITE_AUTH || code(err) == lib.SQLITE_ERROR { // the caller's connections may attach nothing
			return false, nil
		}
		return false, err
	}
	err := exec(shrinkProbe)
	if err == nil {
		err = exec(fillProbe)
	}
	return code(err) == lib.SQLITE_IOERR || code(err) == lib.SQLITE_CANTOPEN, exec(detachProbe)
}

// ensureTempStore gives the writer's connection of a caller's pool a place for temporary data.
func ensureTempStore(ctx context.Context, s session) error {
	isLacking, err := lacksTempFolder(func(statement string) error { return setPragma(ctx, s, statement) })
	if err != nil || !isLacking {
		return err
	}
	return setPragma(ctx, s, "PRAGMA temp_store = MEMORY")
}

// addTempStore does the same for all connections of a pool that [Open] is about to make with these pragmas.
func addTempStore(ctx context.Context, pragmas map[string]string) (err error) {
	if pragmas["temp_store_directory"] != "" { // SQLite refuses to connect unless it is writable
		return nil
	}
	db, err := sql.Open(driverName, ":memory:")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	isLacking, err := lacksTempFolder(func(statement string) error { // the pool reuses its only connection
		_, err := db.ExecContext(ctx, statement)
		return orContextError(ctx, err)
	})
	if isLacking {
		pragmas["temp_store"] = "MEMORY"
	}
	return err
}
