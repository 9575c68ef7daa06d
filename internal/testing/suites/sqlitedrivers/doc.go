// Package sqlitedrivers tests the SQLite backend with drivers that the library does not depend on.
// Each driver has a folder, because they register the same names.
package sqlitedrivers
