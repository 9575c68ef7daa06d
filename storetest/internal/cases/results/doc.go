// Package results has the scripts that call every method on the store and on package memory, and compare all fields of the replies.
// It borrows a flow from package flows. It opens the store with package session.
package results
