// Package frozen proves that no pod can stop the others for long.
//
// The sweep takes each operation and each runner that writes. It freezes a pod just before each of its round trips in
// turn, so that the server hears nothing more on any of its connections. A second pod then does the same work on the
// same records, and must finish within the operation's bound. At last the first pod wakes up, and the work must be in
// the books exactly once.
//
// It runs on Postgres, through PgBouncer, with a synchronous standby, and on MongoDB, where the times are only logged.
// CI runs a seeded sample, and allows for a crowded machine. make thorough runs the whole sweep on Postgres and MongoDB,
// and all round trips of a larger sample on the other two. This is the whole sweep everywhere, with its times:
//
//	COUNTERSIGN_TEST_THOROUGH=1 go run ./internal/testservers -tmpfs -clusters -- \
//		go test -v -timeout 0 ./internal/testing/suites/frozen -operations .
//
// The flag -operations selects operations by a regular expression, and -seed chooses another sample.
package frozen
