// Package fleet measures a service that runs in many pods, with its database 2 ms away, and compares it with River. It has only
// benchmarks. Each line of their output is a new fleet in a new database, and -bench selects the lines:
//
//	go run ./internal/testservers -- go -C bench test ./fleet -benchtime 1x -bench 'Backlog/^(jobs|river)$/pods=32'
//
// All pods run in this process. Each has its own connection pool, store and service. docs/reference/performance.md
// and bench/README.md describe the scenarios, and "make bench PARTS=fleet" fills their tables.
package fleet
