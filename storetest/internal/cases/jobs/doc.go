// Package jobs has the cases of the work queue, of schedules, and of the steps and calls of jobs. It borrows the generator of
// package random. It opens the store with package session.
package jobs
