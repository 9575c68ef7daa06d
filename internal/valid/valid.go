// Package valid checks the arguments of requests, for the packages that declare them.
package valid

import (
	"cmp"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/identity"
)

// IdentityWithin is [countersign.CheckIdentity] with another limit in bytes, such as for an identity that gets a
// prefix.
func IdentityWithin(field, id string, limit int) error {
	if len(id) > limit {
		return &countersign.LimitError{Field: field, Unit: "bytes", Limit: int64(limit), Actual: int64(len(id))}
	}
	if flaw := identity.Flaw(id); flaw != "" {
		return &countersign.MalformedError{Field: field, Reason: flaw}
	}
	return nil
}

// Integer checks that v is at most [countersign.MaxInteger]. The error is a [*countersign.MalformedError].
func Integer(field string, v uint64) error {
	if v > countersign.MaxInteger {
		return &countersign.MalformedError{Field: field, Reason: "is above 2^63-1"}
	}
	return nil
}

// RetentionPeriod checks a duration after which something is deleted or given up. It must not be negative, nor above a
// nanosecond and below a millisecond: that is a number without its unit, such as 30 for 30 days. One nanosecond stands
// for "at once". The error is a [*countersign.MalformedError].
func RetentionPeriod(field string, d time.Duration) error {
	switch {
	case d < 0:
		return &countersign.MalformedError{Field: field, Reason: "is negative"}
	case d > time.Nanosecond && d < time.Millisecond:
		return &countersign.MalformedError{Field: field, Reason: fmt.Sprintf("is %v, less than a millisecond: does it lack its unit, as in %d * time.Hour?", d, int64(d))}
	}
	return nil
}

// Time checks that the year of t is from 1 to 9999. The error is a [*countersign.MalformedError].
func Time(field string, t time.Time) error {
	if year := t.UTC().Year(); year < 1 || year > 9999 {
		return &countersign.MalformedError{Field: field, Reason: "is not in the years 1 to 9999"}
	}
	return nil
}

// Text checks that text is valid UTF-8 without a NUL byte, of at most limit bytes. It can be empty.
// The error is a [*countersign.MalformedError], or a [*countersign.LimitError] if the text is too long.
func Text(field, text string, limit int) error {
	if text == "" {
		return nil
	}
	return IdentityWithin(field, text, limit)
}

// QueueOrStore returns the first error in a scope that is a queue, or an event store with all its queues. The zero
// scope is [countersign.DefaultScope].
func QueueOrStore(s countersign.Scope) error {
	if s.EventStore != "" && s.Namespace == "" && !s.Application {
		return countersign.CheckIdentity("event store", s.EventStore)
	}
	return cmp.Or(s, countersign.DefaultScope()).Check()
}
