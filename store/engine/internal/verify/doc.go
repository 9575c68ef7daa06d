// Package verify checks every stored record against the invariants of its domain.
//
// It writes nothing and locks nothing, so the store can be in use. It reads the tables side by side in the order of their keys, and
// reports a violation only if it is still there at a second look. It keeps a page of each table in memory, and looks up what rows
// refer to in batches.
package verify
