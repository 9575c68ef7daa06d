// Package lease has the transaction that leases the jobs of a batch of triggers to a worker. Begin with [Leaser].
//
// # Steps
//
//  1. Choose how to lock the triggers (locking.go). That decides how many pods can claim at the same time.
//  2. Read a window of candidates from the due index (candidates.go), and what holds them back: named limits (named.go), live leases, and
//     earlier jobs with their order keys (limits.go, compensations.go).
//  3. Let the rule pick. If a better job can lie beyond a window, go back to step 2 (window.go). If it can be in a trigger outside the
//     batch, ask the search for a larger one (outside.go).
//  4. Lock the picked jobs unless step 2 has done so, and write their leases (take.go). A job that has used up its attempts is quarantined
//     instead. A job that is locked or has changed is skipped. Both leave room, so the claim goes back to step 2.
//  5. Commit, and tell the search what has happened (feedback.go).
//
// # Invariants
//
//   - A lease commits only under the locks of its trigger, its named limits and its job, and only if the job's entry in the due index is
//     still the one that was picked. SKIP LOCKED alone can't keep a limit: two claims would both take the last free slot.
//   - Recording and settling don't lock the trigger. So its row can't have the exact number of leases, and has an upper bound. Claims
//     raise the bound, and count the leases only when it comes near the limit.
//   - A claim skips a job that is locked, because a handler's transaction can hold that lock for long. For the exception see busy.go.
//   - Triggers are locked in the order of their keys, and limits after them.
package lease
