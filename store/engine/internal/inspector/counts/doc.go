// Package counts counts the jobs of queues, for status, health and metrics.
//
// A user's wrapper can refuse each call of ReadQueue, rename its queue, or send it to another store. So a status makes that call for
// every queue, and a [Survey] answers the calls from shared reads. The signature of ReadQueue is frozen, so the survey and the
// details of its result travel in the context.
package counts
