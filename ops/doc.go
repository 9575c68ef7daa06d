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
//
// # Undoing a flow
//
// [Undo] can't always undo a flow, and the item's UndoWarning then says why:
//
//   - An irreversible step is under way. The flow finishes that step first. If it succeeds, the flow goes on, nothing
//     is undone, and its timeline says so.
//   - The flow is held. It can stay held until you fix the cause and retry it, or give its step an outcome.
//   - It waits for a held child, or one of its calls is in doubt. Nothing is undone until that child has ended, or the
//     call is resolved.
//
// Without the decision's Seen, a flow that has advanced is undone all the same, including the steps that it has
// completed in between.
package ops
