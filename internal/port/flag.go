package port

import (
	"math"

	"github.com/countersign/countersign"
)

// A Flag is a boolean that one of our packages sets in a public request, for the engine. Unlike a mark, it gets past a wrapper that
// makes a new context, so it is for what guards a right or a write. The zero value is not set, and users can't set it.
//
// Released programs compare whole requests, and use leases as the keys of maps. So a flag must not make two values differ. It is
// stored as the sign of a zero: each copy keeps that, while ==, maps and [reflect.DeepEqual] take 0 and -0 for equal.
type Flag struct{ zero float64 }

// FlagIf returns a flag that is set if isSet is true.
func FlagIf(isSet bool) Flag {
	if isSet {
		return Flag{zero: math.Copysign(0, -1)}
	}
	return Flag{}
}

// IsSet reports whether f is set.
func (f Flag) IsSet() bool { return math.Signbit(f.zero) }

// Equal is always true, as == is. Without it, package go-cmp would panic at the unexported field.
func (Flag) Equal(Flag) bool { return true }

// GobEncode leaves the flag out, as JSON does. Without it, package gob would refuse each struct that has a flag.
func (Flag) GobEncode() ([]byte, error) { return nil, nil }

// GobDecode sets no flag, so none can come from another process.
func (*Flag) GobDecode([]byte) error { return nil }

// RemoteClaimBytes limits the size of the jobs of a claim that has the flag Remote, unless the mark RemoteBytes gives another limit.
const RemoteClaimBytes = 3 << 20

// CheckDryRun refuses a request of a dry run that has arrived outside of a transaction, where nothing could roll it back. A wrapper
// causes that if it finds its transaction in the context, and has lost the context.
func CheckDryRun(dryRun Flag, isInTx bool) error {
	if dryRun.IsSet() && !isInTx {
		return &countersign.MalformedError{Field: "dry run", Reason: "has left its transaction: make the store's wrapper pass on the context and the Tx"}
	}
	return nil
}
