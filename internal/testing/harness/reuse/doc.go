// Package reuse lends databases on the servers to one test after another, because creating the store's tables costs
// more than most tests do.
//
// Start with [Postgres] or [Mongo], and call [Main] in the package's TestMain:
//
//	db := reuse.Postgres(t).Open()
//
// A borrowed database has the store's tables, without any row. A test that changes those tables, or that depends on
// their statistics or their size, takes a new database from postgrestest or mongotest instead.
package reuse
