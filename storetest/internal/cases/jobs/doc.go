// Package jobs has the cases of the work queue and of schedules. It borrows the generator of
// package random. It opens the store with package session.
package jobs
