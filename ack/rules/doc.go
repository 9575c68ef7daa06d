// Package rules decides what a store writes for the requests of package [github.com/countersign/countersign/ack].
// It is only for authors of backends.
//
// Start with [Admit], which decides about a delivery, and [Advance], which applies a step to a message's record. Both are pure
// functions. The store reads the record in a transaction, calls the rule, and writes what it returns:
//
//	next, err := rules.Advance(stored, req, now)
//
// The guide is docs/core/backends.md.
package rules
