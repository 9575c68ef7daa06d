// Package chaos runs messages, jobs, owners, relays, events and gates on MongoDB clusters while
// their nodes fail. Nothing acknowledged may be lost or doubled, no runner may end, and verify must
// find nothing.
//
// The short form calls the elections itself and shortens the leases. With
// COUNTERSIGN_TEST_THOROUGH=1, MongoDB and the runners have their default timeouts, the load has
// 100,000 messages (-messages sets another number), and the log says how long each failover took:
//
//	COUNTERSIGN_TEST_THOROUGH=1 go run ./internal/testservers -tmpfs -clusters -- \
//		go test -v -timeout 0 ./internal/testing/suites/chaos
package chaos
