// Package rows has the cases of the main promise: that a user's rows and the answer are committed together, or not at all. It
// borrows the proxy of package outages. It opens the store with package session.
package rows
