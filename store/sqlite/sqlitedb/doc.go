// Package sqlitedb implements the SQLite backend.
package sqlitedb
