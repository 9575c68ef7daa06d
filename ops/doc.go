// Package ops finds work that is stuck, shows what has happened to a record, and retries, skips or cancels it. The console and
// the command countersign are built on it, and your own admin pages can call it too.
//
// Start with these:
//
//   - [List] returns what needs attention, and [Find] looks a record up by its id.
//   - [Show] returns the history of one record.
//   - [Do] carries out an operator's [Decision].
//   - [Status] returns what waits, and [ReadProcesses] who works on it.
//   - [ReadStorage] returns how much the store holds, and for how long.
//
// For example:
//
//	page, err := ops.List(ctx, db, ops.Filter{})
//	item, err := ops.Do(ctx, db, ops.Decision{Action: ops.Retry, Subject: page.Items[0].Subject, Operator: user, Reason: reason})
//
// The lists of records without a queue, the searches, the status, named limits and the erasures refuse a wrapper whose
// ListQueues leaves out a queue, with a [*countersign.MalformedError]. To hide tenants, use console.Options.Tenant.
//
// The guide is docs/run/operating.md. The store records each decision with its operator and reason: see package
// [github.com/countersign/countersign/audit]. Package [github.com/countersign/countersign/ops/model] documents the fields
// of the types that are aliases here.
package ops
