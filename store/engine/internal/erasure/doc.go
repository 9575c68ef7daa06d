// Package erasure deletes owners and namespaces in steps, on databases that limit the size of a transaction.
//
// [BeginOwner] and [Eraser.FinishOwner] erase an owner, and [Eraser.DropNamespace] drops a namespace that [NeedsSteps].
// Retention calls [Eraser.Resume] for callers that have crashed.
//
// Invariants:
//
//   - Rows are hidden from requests before they are deleted: their owner is marked as erased, or the row of their sequence,
//     observer or queue is gone.
//   - The first transaction stores the [Erasure] as a property. Each step locks it and saves its progress there, so any process
//     can do the next one. The last step deletes the property.
//   - The effect receipts of a namespace go last, so that no event outlives its receipt.
//   - The names of the properties, their JSON and the order of the child tables are stored format.
package erasure
