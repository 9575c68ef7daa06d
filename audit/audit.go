package audit

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/valid"
)

// Limits of a page.
const (
	DefaultPageLimit = 100
	MaxPageLimit     = 10_000
)

// An Act is what an operator has done.
type Act struct {
	At       time.Time // the store's time
	Operator string
	Action   string // as in "retry"
	Subject  countersign.Subject
	Reason   string
}

// Store keeps the acts of operators. Every backend implements it.
type Store interface {
	// RecordAct records an act that the store does not know of, for example that you have destroyed the key of a person. In a
	// transaction, it is recorded if that commits. The store sets the time.
	RecordAct(ctx context.Context, a Act) error

	// ListActs returns a page of acts, by default the oldest first.
	ListActs(ctx context.Context, req ListActs) (Page, error)
}

// MaxReasonBytes is the greatest length of a reason, and of a subject.
const MaxReasonBytes = 4 << 10

// Check returns the first error in an act: a [*countersign.MalformedError] or a [*countersign.LimitError].
func (a Act) Check() error {
	if err := countersign.CheckIdentity("operator", a.Operator); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("action", a.Action); err != nil {
		return err
	}
	if err := valid.Text("subject", string(a.Subject), MaxReasonBytes); err != nil {
		return err
	}
	return valid.Text("reason", a.Reason, MaxReasonBytes)
}

// ListActs is the request of [Store.ListActs].
type ListActs struct {
	Since time.Time // the zero time is the beginning
	Limit int       // 0 is DefaultPageLimit
	After string    // Next of the page before

	Newest bool // the newest act comes first

	// Until leaves out the acts of this time and later. The zero time is no limit.
	Until time.Time
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a [*countersign.LimitError].
func (r ListActs) Check() error {
	switch {
	case r.Limit < 0:
		return &countersign.MalformedError{Field: "limit", Reason: "is negative"}
	case r.Limit > MaxPageLimit:
		return &countersign.LimitError{Field: "page", Unit: "items", Limit: MaxPageLimit, Actual: int64(r.Limit)}
	}
	return cmp.Or(valid.Time("since", r.Since), valid.Time("until", r.Until))
}

// A Page of [Store.ListActs].
type Page struct {
	Acts []Act
	Next string // where the next page begins; empty if there is none
}

// UnknownOutcomeError says that it is not known whether an act was recorded. If you record it again, it can be there twice. It matches
// [countersign.ErrUnknownOutcome].
type UnknownOutcomeError struct{ Err error }

func (e *UnknownOutcomeError) Error() string {
	return fmt.Sprintf("audit: it is not known whether the act was recorded: %v", e.Err)
}

// Is reports whether target is the error's kind.
func (e *UnknownOutcomeError) Is(target error) bool { return target == countersign.ErrUnknownOutcome }

// Unwrap returns the cause.
func (e *UnknownOutcomeError) Unwrap() error { return errkind.Without(e.Err) }
