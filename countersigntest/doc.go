// Package countersigntest helps you to test code that uses countersign. A test gets a database of its own,
// sets its clock, makes commits fail, and runs jobs without a background worker:
//
//	test := sqlitetest.New(t) // or countersigntest.Memory, postgrestest.New, mongotest.New
//	db := test.Open()
//
//	test.FailCommits(countersigntest.LostReply)
//	placeOrder(ctx, db, "order-42") // your code
//
//	invoice := countersigntest.Jobs[Invoice](t, db, "send-invoice", 1)[0]
//	test.Advance(time.Hour)
//	handled := countersigntest.Work(t, worker) // your *occurrence.Worker
//
// [Database.RunFlows] takes flows through their sleeps and retries, and [CrashFlows] crashes them at each step.
//
// Each database has a package of its own, so that your tests depend only on the one that you use. The guide is
// docs/guides/testing.md.
package countersigntest
