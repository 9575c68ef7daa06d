// Package postgrestest gives each test a Postgres database of its own.
//
// Start with [New], which needs a server. Package
// [github.com/countersign/countersign/countersigntest] has everything else.
//
//	test := postgrestest.New(t, "") // the address is in COUNTERSIGN_TEST_POSTGRES_DSN
//	db := test.Open()               // a *postgres.Store
//
// The guide is docs/guides/testing.md.
package postgrestest
