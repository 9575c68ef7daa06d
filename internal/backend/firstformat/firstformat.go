// Package firstformat has what the backends share to convert the stores of release 72a88a7.
//
// A conversion writes the tables as the first step of today's schema makes them. That step never
// changes, so the converters don't follow later ones: those run afterwards, as on any other store.
package firstformat

import "github.com/countersign/countersign/store"

// LockoutVersion is a schema version that no release knows. A conversion stores it to keep earlier
// releases from opening a store.
const LockoutVersion = 1_000_000

// UnconvertedError says that a store has the first format, or that its conversion is unfinished.
type UnconvertedError struct {
	Known int // the schema version that this library knows
}

func (e *UnconvertedError) Error() string {
	return "store: the data has the format of release 72a88a7: call Migrate, or run countersign migrate, to convert it"
}

// Unwrap returns a [*store.SchemaVersionError]. Its Found is 0, because the version numbers of the
// first format count other steps.
func (e *UnconvertedError) Unwrap() error { return &store.SchemaVersionError{Known: e.Known} }
