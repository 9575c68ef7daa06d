// Package storetest is the conformance suite for backends. It is only for authors of backends, who run it to prove that theirs
// behaves like the others.
//
// Start with [Run], which you call in a test of your own with a [Harness]:
//
//	func TestConformance(t *testing.T) {
//		storetest.Run(t, storetest.Harness{
//			New: func(t storetest.T) storetest.Opener { // a fresh, empty database
//				dir := t.TempDir()
//				return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
//					return mystore.Open(ctx, dir, o.Clock) // each call stands for another process
//				}
//			},
//		})
//	}
//
// The guide is docs/core/backends.md. To test an application, use package
// [github.com/countersign/countersign/countersigntest] instead.
//
// The package has these entry points:
//
//   - [RunDriver] checks a driver, before there is a backend.
//   - [Run] runs every [Case] as the subtest group/name. A backend may implement only some of the
//     interfaces. Cases that need more are skipped, and a summary says what was not tested.
//   - [RunGroups] runs some groups of cases.
//   - [Replay] replays fixtures from other sources.
//   - [CrashLadder] kills the store at every I/O step in turn and checks what it
//     kept. [CrashAppends] does so for appends with receipts.
//   - [Differ] sends the same random requests to several stores.
//   - [Case.Try] runs a single case against any store and returns the failures as
//     a value.
//
// # A store with a server
//
//	storetest.Harness{
//		New: func(t storetest.T) storetest.Opener {
//			name := freshDatabase(t) // dropped by t.Cleanup
//			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
//				config := mystore.Config{Server: server, Database: name, Clock: o.Clock}
//				if o.Dial != nil {
//					config.Dial = o.Dial // connects through the suite's proxy
//				}
//				return mystore.Open(ctx, config)
//			}
//		},
//		Wire: true,
//		Kill: func(ctx context.Context, _ storetest.Backend) error {
//			return restart(ctx) // kill -9, then wait until the server answers at the same address
//		},
//	}
//
// For [CrashLadder], the steps are the reads and writes of the client's connections:
// connect in [Ladder.Open] with
// [github.com/countersign/countersign/storetest/netfault.Dialer] and set its Step.
// The ladder calls [Ladder.New] in the test's process, once for each kill, and
// expects an unused database. It kills only the client, not the server.
//
// # What the suite compares
//
// A model computes the expected answer to every request: the result or the typed error, with all
// fields. For owners it uses package durable/rules. For events, observers, receipts and the work
// queue it has rules of its own, and keeps a list of everything that was accepted. At the end of a case, the suite
// reads everything that the store holds, usually with a new handle.
//
// The group "results" calls the methods of all interfaces, also of the optional ones, on two handles
// and in transactions. It uses the longest names, the largest values, and JSON with unusual white
// space and key order. Every field, order and page must equal that of package store/memory.
// It also sends filters with cursors, puts bounds at their edges, and reads pages of over 1,000 records.
//
// The suite also stops each kind of write halfway. It ends the write's context at each point where the store checks it,
// and then reads the store before it repeats the request. It finds a statement outside of the transaction in every run
// if the store passes that context to its database, and only by timing if the store derives a context of its own.
// Reads are stopped in the same way, and must then return their whole result or a retryable error. So are the
// claims and settlements of a relay, whose receipts and lease must commit together.
//
// An adapter without a driver may ignore SeparateSuspects of a relay's claim, and one without projections may refuse
// the feed of owners with a *store.UnsupportedError. The summary then says what was not proved.
//
// The group "limits" has no model, because a store can choose among the jobs that may start. It keeps its own count of running jobs
// and of starts, and checks that no claim exceeds a named limit, or returns nothing while a job could start.
//
// The group "flows" runs package flow, whose histories have no public methods. It needs a backend that
// is built on package engine. A wrapper around that, or around its transactions, must embed
// store.Wrapper. The cases of races stop a run between two steps, and try each order in which
// it and a signal or a cancellation can reach the database.
//
// Cases that leave something to chance have fixed counts: see [Harness.Rounds]. They log what they
// ran, and a seed. The flag -rapid.seed repeats their choices, but not the order of goroutines.
//
// A case fails if the backend panics, or if it makes no progress for three minutes. Later cases still run, unless
// the panic is in a goroutine that the backend has started, or in one that stores a gate's dead letter.
//
// With every request the suite also checks that the store does not change the request, keeps none
// of the caller's memory, and does not change a result that it returned before.
//
// # A checklist
//
//   - Use [OpenOptions.Clock] if it is set. The cases move the clock, and compare times.
//   - Set [Harness.WriteRow], [Harness.CountRows] and [Harness.Endings]. Without them the suite can't
//     test the main promise: a user's rows and the answer are committed together or not at all.
//   - If your queue leaves out some features, name them in [Harness.Lacks].
//   - Set [Harness.Plant]. Without it the suite can't test the largest and smallest
//     integers, or that the store recognises a corrupt image.
//   - Set Harness.Faults, and open handles with OpenOptions.Faults. Without it the suite can't test
//     what a transaction returns whose outcome is unknown.
//   - Run [CrashLadder], and call step around each I/O operation of the driver. If
//     the tests have a server of their own, set [Harness.Kill] too.
//   - If the store is reached over a network, set [Harness.Wire] and connect with
//     [OpenOptions.Dial]. The wire cases lose each message of a request in turn, and
//     cut, delay and silence connections. They use package
//     [github.com/countersign/countersign/storetest/netfault].
//   - If there are several ways to open one store (the caller's own pool or driver,
//     a mode of the driver), call [Run] for one of them and [RunGroups] for the others.
//     The groups "random", "values" and "results" send all kinds of requests and values.
//   - If the store is slow, set [Harness.Parallel] and [Harness.Rounds].
//   - Read the summary. With -v, the subtest suite/not_implemented lists the cases that did
//     not run.
//   - Check the error of each statement, and Err of each [database/sql.Rows]. The suite can't make
//     a single statement fail, so it may miss an error that the store drops.
//   - Go by the failures, and not by the log. Cases provoke warnings and errors, which the library
//     writes to the default logger of package slog.
//   - Run the suite with the race detector, and once with GOMAXPROCS=1, which
//     schedules goroutines in a different order.
//   - Replay fixtures that others wrote for the same contract.
//
// # Common mistakes of drivers
//
//   - Text columns with a collation, or columns that are too short. Indexes that can't hold the greatest
//     length of every column at once, in incompressible bytes.
//   - JSON or text columns for bytes; floating-point or 32-bit columns for integers.
//   - Returning slices that the database's client reuses.
//   - Reading a row before it is locked, and not again after the lock.
//   - Replacing a whole row in a Put, with columns that a later release has added. An upsert that changes
//     another row with the same unique value.
//   - Going on in a transaction that the server has ended, so that later statements commit by themselves. A ROLLBACK
//     of the user's ends it too, without an error.
//   - Retrying a statement of the user's that has violated a constraint, as if it were a conflict.
//   - Answering before the COMMIT that the answer depends on. Ignoring an error that has turned
//     a COMMIT into a ROLLBACK.
//   - Repeating a transaction after the reply to its COMMIT was lost, or reporting that nothing
//     was written. If the driver can't know, the outcome is unknown.
//   - Waiting for a server after the caller's context has ended.
//   - Taking a statement's snapshot before waiting for a lock: the transaction then misses what
//     the last holder has written.
package storetest
