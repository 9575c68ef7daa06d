// Package verify checks every stored record against the invariants of its domain.
//
// It writes nothing and locks nothing, so the store can be in use. It reads the tables side by side in the order of their keys, and
// reports a violation only if it is still there at a second look.
package verify
