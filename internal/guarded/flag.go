// Package guarded has the type for those fields of public requests that users must not set.
package guarded

import "github.com/countersign/countersign"

// A Flag is a boolean of a public request that guards a right or a write. Only our own packages can set it.
type Flag struct{ isSet bool }

// FlagIf returns a flag that is set if isSet is true.
func FlagIf(isSet bool) Flag { return Flag{isSet} }

// IsSet reports whether f is set.
func (f Flag) IsSet() bool { return f.isSet }

// Equal is ==. Without it, package go-cmp would panic at the unexported field.
func (f Flag) Equal(other Flag) bool { return f == other }

// GobEncode leaves the flag out, as JSON does. Without it, package gob would refuse each struct that has a flag.
func (Flag) GobEncode() ([]byte, error) { return nil, nil }

// GobDecode sets no flag, so none can come from another process.
func (*Flag) GobDecode([]byte) error { return nil }

// CheckDryRun refuses a request of a dry run that has arrived outside of a transaction, where nothing could roll it
// back. A wrapper causes that if it finds its transaction in the context, and has lost the context.
func CheckDryRun(dryRun Flag, isInTx bool) error {
	if dryRun.IsSet() && !isInTx {
		return &countersign.MalformedError{Field: "dry run", Reason: "has left its transaction: make the store's wrapper pass on the context and the Tx"}
	}
	return nil
}
