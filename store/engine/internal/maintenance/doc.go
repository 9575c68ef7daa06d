// Package maintenance paces the sweeps and repairs that a process does in addition to its requests. pacer.go lists them all.
//
// No goroutine runs them. Claims and ticks do, a short step at a time, so that RunDue and bare claims need nothing else. A task
// passes over its records in rounds. A process that loses its position only begins the round again.
//
// The tasks for jobs are in this package: see [Jobs]. Packages schedules and outbox have the steps for their own tables.
package maintenance
