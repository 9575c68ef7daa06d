// Package owners stores owners with their history, snapshot, inbox and receipts, and the checkpoints of hosts. [Owners] commits,
// loads, closes and erases.
//
// A commit writes its effects through package ownerrows, and package outbox publishes them. An erasure asks package outbox whether
// effects are pending, and lets package projections delete the owner's checkpoints.
//
// Invariants:
//
//   - An owner's row is locked for every commit, receipt and closing, so they have one order.
//   - An owner is open, then closed, then erased, and never goes back. Its row and its closing stay. Reads hide what an
//     unfinished erasure has left.
//   - A reserved owner holds outbox messages, and belongs to package outbox. Callers can't create, commit to, fence or close one.
//
// The decisions are in durable/rules and rules.go. Package engine has an alias of [Owners], so its exported methods are public.
// Other packages of the engine get functions instead.
package owners
