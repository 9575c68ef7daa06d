package durable

import "cmp"

// FoldError is another name for [DecodeError].
//
// Deprecated: Use [DecodeError].
type FoldError = DecodeError

// PageLimit returns the size of a page: limit, or [DefaultPageLimit] for 0. It refuses a limit that
// is negative or above [MaxPageLimit].
//
// Deprecated: Each request checks its own limit.
func PageLimit(limit int) (int, error) {
	if err := checkPageLimit(limit); err != nil {
		return 0, err
	}
	return cmp.Or(limit, DefaultPageLimit), nil
}
