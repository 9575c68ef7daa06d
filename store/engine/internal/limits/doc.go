// Package limits keeps the named limits of jobs: their definitions, and the places, rates and pauses of their keys. Package claims
// asks it how much room there is, and the rule in occurrence/rules decides which jobs begin. Begin with [Book].
//
//   - Whoever changes the row of a key has locked the row of its limit. Claims take these locks after those of their triggers, in the
//     order of the names.
//   - A job takes its places in the transaction that leases it. A place names that lease, and counts only while the job
//     shows it. So settling a job locks no limit, and a crash can't leave a place taken.
//   - An ended lease can be renewed. A claim that gives its place to another job therefore voids it in the same transaction.
//   - Nothing is written for a job that waits for a limit. So nothing has to be undone when there is room, or when the limit changes.
package limits
