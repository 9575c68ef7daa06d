// Package repeatable runs the tests of a package so that each [testing/synctest] bubble does exactly the same each time, in any
// process and with any number of cores. Call [Main] from TestMain, and test the result with [Check].
//
// It does so only if COUNTERSIGN_TEST_REPEATABLE is set, because its edits fit one release of Go. The command make simulate
// and the scripts in .ci set the variable, and choose that release.
//
// A bubble has virtual time, but Go still leaves these things to chance:
//
//   - the order of goroutines that can run at the same moment, such as the callers that one commit wakes;
//   - the order of timers that are due together, and the choice among the ready cases of a select;
//   - the order of a map, and with it the order in which a context cancels its children;
//   - math/rand/v2 and crypto/rand, from which the library takes its keys, its ids and the owners that a relay claims.
//
// The library needs all of them, and should have no switch that only tests use. So Main links the tests again, with a few edits in
// a copy of Go's runtime. There, one goroutine of a bubble runs at a time, until it blocks. The next one and all other choices come
// from a generator of the bubble. Different bubbles still run in parallel.
//
// A goroutine that waits for a mutex keeps its turn, because the holder can be in another bubble. So code in a bubble must not hold
// a mutex that others need while it waits for a channel.
package repeatable
