// Package wrongclock tests how the engine recovers after the store's clock was wrong. What every backend must do is in
// package storetest.
package wrongclock
