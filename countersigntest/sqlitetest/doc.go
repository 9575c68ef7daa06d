// Package sqlitetest gives each test a SQLite file of its own.
//
// Start with [New], which needs no server. Package
// [github.com/countersign/countersign/countersigntest] has everything else.
//
//	test := sqlitetest.New(t)
//	db := test.Open() // a *sqlite.Store
//
// The guide is docs/guides/testing.md.
package sqlitetest
