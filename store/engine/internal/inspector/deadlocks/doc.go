// Package deadlocks finds flows that wait for each other.
//
// A deadlock is derived and never stored, because any cancellation ends it.
package deadlocks
