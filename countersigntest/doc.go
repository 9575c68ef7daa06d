// Package countersigntest helps you to test code that uses countersign. Each test gets its own database and clock, can make
// commits fail, and runs jobs and flows without a background worker.
//
// Start with these:
//
//   - [Memory] returns a [Database] for one test. So does New in the packages sqlitetest, postgrestest and mongotest.
//   - [Jobs], [Outbox] and [Answer] check what your code has committed.
//   - [Settle] runs a service's jobs, flows and outbox until nothing is due, and [Database.Advance] moves the clock.
//   - [Work] runs the due jobs of one worker, and reports how each has ended.
//   - [Database.RunFlows] takes flows through their sleeps and retries, and [CrashFlows] crashes them at each step.
//   - [Database.FailCommits] makes the next commits fail.
//
// For example:
//
//	test := sqlitetest.New(t)
//	db := test.Open()
//
//	placeOrder(ctx, db, "order-42") // your code
//
//	invoice := countersigntest.Jobs[Invoice](t, db, "send-invoice", 1)[0] // there is exactly one
//	countersigntest.Outbox[Refund](t, db, "refunded", 0)                  // there is none
//	countersigntest.Settle(t, service)                                    // your *app.Service
//
// The guide is docs/guides/testing.md. Each database has a package of its own, so that your tests depend only on the one
// that you use.
package countersigntest
