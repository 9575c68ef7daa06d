// Package values has the cases that send names, bytes and numbers at their limits, and those that plant the images of owners. It
// opens the store with package session.
package values
