// Package runner has the mechanisms that workers, relays, gates and observers share:
//
//   - [Poll] asks for work, with a [Backoff] after errors. [WithGrace] lets that work drain at the end.
//   - [Hold] keeps a [Lease], and ends it in this process before the store gives it to another.
//   - [Call] turns whatever a handler does into an error. [Watchdog] gives up one that does not return.
//   - [Retry] stores the result.
//   - [PageSizer] bounds what a read model handles in one transaction.
//   - [TickSchedules] keeps schedules ticking.
//
// The package knows no domain: the caller decides what to claim and what a result means. All times are
// measured with this process's monotonic clock, and none is stored.
package runner
