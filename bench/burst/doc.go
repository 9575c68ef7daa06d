// Package burst measures a service that gets more requests than its database can serve. It has only a benchmark:
//
//	go run ./internal/testservers -- go -C bench test ./burst -benchtime 1x -bench 'Burst/^mongo$'
//
// Two pods run in this process. Each has its own connection pool, store, worker and relay. bench/README.md has
// the figures, and "make bench PARTS=burst" fills the tables.
//
// A pool has 20 connections on Postgres, and the driver's default of 100 on MongoDB. The job kind has no
// limit. As with net/http, a request has no deadline, but its context ends when its client leaves. The clients run
// on the same two cores.
//
// The capacity is what 32 callers in each pod get in a few seconds if each waits for its answer. The worker and the
// relay can fall behind meanwhile, so the service could not keep that rate up for ever. The rates of the long burst
// leave out its first third, in which the queue is still filling. Clients retry with the same id, after about 1, 2, 4
// and 8 seconds.
//
// To measure slow handlers, pass -hold 100ms, which lets each one wait for that long in its transaction. The variant
// mongo-client passes its own clients to mongo.New, and also reports how long commands wait for a connection. "make
// bench" leaves it out.
package burst
