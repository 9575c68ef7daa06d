package countersign

import "github.com/countersign/countersign/internal/identity"

const (
	// MaxIdentityBytes is the maximum length of an identity in UTF-8 bytes.
	MaxIdentityBytes = 512

	// MaxInteger is the maximum of positions, fences and epochs. They are uint64 in Go,
	// but databases store signed 64-bit integers. Greater values are refused as
	// malformed.
	MaxInteger = 1<<63 - 1
)

// CheckIdentity checks that id is a valid identity: a non-empty UTF-8 string of at most
// [MaxIdentityBytes] bytes without a NUL byte. Identities are compared byte by byte.
// Case, white space and Unicode normalisation make a difference.
//
// The field is the value's name in the error, for example "inbox id". The error is a
// [*MalformedError], or a [*LimitError] if id is too long.
func CheckIdentity(field, id string) error {
	if len(id) > MaxIdentityBytes {
		return &LimitError{Field: field, Unit: "bytes", Limit: MaxIdentityBytes, Actual: int64(len(id))}
	}
	if flaw := identity.Flaw(id); flaw != "" {
		return &MalformedError{Field: field, Reason: flaw}
	}
	return nil
}
