// Package projections stores how far each projection has read each owner, and the entries that it has derived: its checkpoint.
// The feed of owners and the leases of runners are in package events.
//
// A checkpoint is one row. A large one is also split into pages, so that an event rewrites only the page of its entity.
//
// Invariants:
//
//   - A checkpoint is saved only if the stored one is at the position that the request starts from. If the request has a fence,
//     that must be the observer's current one.
//   - A large checkpoint is stored twice: whole, and in pages that can be ahead. The one that is further counts.
//   - Pages don't count if their owner was erased or their observer was dropped: see [schema.PagedRow.IsOrphan].
//   - All transactions lock the rows of a checkpoint in one order: see checkpointQueries.read.
//
// Package engine has an alias of [Projections], so its exported methods are public. Other packages of the engine get functions
// instead.
package projections
