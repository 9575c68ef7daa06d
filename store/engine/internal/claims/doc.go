// Package claims leases due jobs to workers. It also tells a worker which of its jobs were cancelled, and which due jobs its claims
// have left. The rules are in package occurrence/rules. Begin with the comment of [Claimer], which has the design.
//
//   - Two claims from one trigger never run at the same time, so its limits hold over all workers.
//   - Whatever is read outside the claim's transaction, or kept in a [Cache], only says where to search.
//   - A worker claims only what it can handle at once, because an idle worker could handle the rest sooner.
//   - Claims run the sweeps: for compensations, for definitions, for unused keys of limits, and after a wrong clock. No goroutine does.
package claims
