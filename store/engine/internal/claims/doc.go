// Package claims leases due jobs to workers, and tells a worker which of its jobs were cancelled. The rules are in package occurrence/rules.
//
// A claim takes the due jobs with the highest priority, within the limits of their triggers: the concurrency, the rate, the named limits,
// and one job at a time for each order key. Within a priority, queues are served round-robin, and so are the kinds that share a named limit
// and the limit keys of a kind. Idle workers keep polling, so the cost of a claim must follow what it takes. It must not grow with the
// number of queues, triggers or keys, of finished jobs, or of jobs that wait.
//
// # Steps
//
//  1. Package search finds the triggers that come first, without a transaction.
//  2. Package lease takes their jobs in one. If it gets none, it asks the search for the next triggers.
//  3. If none is left, package maintenance runs the tasks that are due. Some also run earlier, because a busy worker never gets here.
//  4. The claim waits for a notice or for the next due time, and begins again, until the request's Wait is over. The claims of remote
//     workers share that wait: see package longpoll.
//
// Within a process, the claims that can wait poll a scope one after another. A worker claims only what it can handle at once, because an
// idle worker could handle the rest sooner.
package claims
