// Package faults has only tests. They drive the workers of Go, Python and TypeScript through one table of faults (table_test.go).
//
// Each cell of the table has its own database, processes of countersign-server, proxy and workers. The workers are small programs on
// the public API. Their handlers write into books that the test keeps, so no verdict depends on the store's own view alone. In every
// cell, no job may be lost, run twice at once, or run again after it has completed.
//
// make test-faults installs the packages, and sets the flag -form to short, or with THOROUGH=1 to full. Without that flag, only the Go
// worker runs a few rows: on SQLite, and with COUNTERSIGN_TEST_THOROUGH=1 on each database. To run one row, pass a name
// such as RUN=TestFaults/lost_reply_to_claim/python to make. The cells run side by side, and mostly wait.
package faults
