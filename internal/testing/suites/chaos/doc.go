// Package chaos runs messages, jobs, owners, relays, events and gates on MongoDB clusters while
// their nodes fail. Nothing acknowledged may be lost or doubled, no runner may end, and verify must
// find nothing.
//
// The short form calls the elections itself and shortens the leases. Its replica set loses the primary in each way. Its shards have one
// node each: they lose a router, and their chunks move.
//
// COUNTERSIGN_TEST_THOROUGH=1 adds the long form. MongoDB and the runners have their default timeouts, each shard has three nodes, and
// the log says how long each failover took. It has 1,000 messages, and loses a primary once in each way. This is its full size:
//
//	COUNTERSIGN_TEST_THOROUGH=1 go run ./internal/testservers -tmpfs -clusters -- \
//		go test -v -timeout 0 ./internal/testing/suites/chaos -all-faults -messages 100000
package chaos
