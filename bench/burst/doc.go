// Package burst measures a service that gets more requests than its database can serve. It has only a benchmark:
//
//	go run ./internal/testservers -- go -C bench test ./burst -benchtime 1x -bench 'Burst/^mongo$'
//
// Two pods run in this process. Each has its own connection pool, store, worker and relay. bench/README.md describes
// the method, and "make bench PARTS=burst" fills the tables.
package burst
