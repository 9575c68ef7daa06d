// Package sqlitedb is the SQLite backend for programs that have a SQLite driver already. It works like package
// [github.com/countersign/countersign/store/sqlite], on the same files, but registers no driver.
//
// Start with [Migrate], which creates the tables through your *sql.DB, and [New], which returns a [Store] on it:
//
//	if err := sqlitedb.Migrate(ctx, appDB, nil); err != nil {
//		return err
//	}
//	db, err := sqlitedb.New(ctx, appDB, nil)
//
// The guide is docs/run/sqlite.md.
//
// Use only one driver for a file in a process. Two copies of SQLite don't see each other's locks,
// and lose commits.
//
// # Methods
//
// [Store] and [Tx] have more methods for messages, jobs, owners, events and operators than go doc
// shows here. Package [github.com/countersign/countersign/store] lists them all:
//
//	go doc github.com/countersign/countersign/store
//
// # Drivers
//
// These drivers pass the suite of package storetest:
//
//   - modernc.org/sqlite
//   - github.com/mattn/go-sqlite3
//   - github.com/ncruces/go-sqlite3
//   - github.com/glebarez/go-sqlite, which GORM's github.com/glebarez/sqlite uses
//
// You can wrap them, for example for tracing, if the wrapper has the connection in a field and
// passes the errors on.
//
// The store needs SQLite's commit and rollback hooks, to keep a handler from committing a part of its
// transaction. It refuses a driver whose hooks or result codes it can't reach. It replaces your own
// hooks on the one connection that it keeps.
package sqlitedb
