// Package maintenance has the cases of retention, of what operators see and do, and of a clock that jumps. It opens the store with
// package session.
package maintenance
