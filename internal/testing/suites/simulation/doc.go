// Package simulation runs the real library on a database that loses requests and replies, under
// processes that pause and die. Each history has hosts, some with checkpoints, and observers, workers or relays. Every
// eleventh also has once.Do, a gate for each effect shape, the reconciler, two projections, retention
// and an operator who resolves, pauses, replays and erases. Its broker and its provider keep their own
// books, and the checks use those. In half of these, the store keeps the dead letters. A third of the
// messages of ack.Once have no time, and every fifth of these histories has ack.OnceAll in its place.
//
// Every eighth sends messages with relay.Send, while retention deletes the owners of their keys. In another eighth, the processes
// are the servers of remote workers whose streams keep breaking.
//
// Every sixteenth ends with a schedule, a rate limit, a relay and retention under a clock that jumps forwards and backwards.
//
// One in 32 is about named limits alone, with throttling, cancellations, late renewals, overrides and deployments. Its books
// count the running jobs and the starts at each commit. They also check that no due job starves: a postponed or throttled job goes behind
// those that were due before it, and a worker serves its kinds that share a limit round-robin.
//
// Another one in 32 erases a tenant whose jobs, flows and outbox messages keep causing others, beside a neighbour who must lose nothing.
// The tenant also has an owner and a schedule. Half of those erase the data subject of all this work instead.
//
// A third one in 32 has programs that commit rows to new_jobs late, and several workers that take them. Each committed row must
// become exactly one job or dead letter, and the jobs of a transaction must run in its order.
//
// A fourth one in 32 pauses a job kind for all tenants, while new tenants arrive and an erased one comes back. No job
// that is enqueued during the pause may run in it, and each must run after the resume.
//
// A fifth one in 32 has pods whose jobs are leased to their own workers as they are recorded. A job may start only
// under a committed lease, once for each lease, and not after a rollback, a cancellation or a pause.
//
// A seed decides what happens, and time is virtual. So a seed that fails can be run again:
//
//	make simulate SEEDS=100000
//	make simulate SEED=4711
//
// It repeats exactly, with every step and every stored byte: package repeatable says how.
//
// rules_test.go lists rules of the library, each with a seed that must fail without it. make thorough takes them out one by one.
package simulation
