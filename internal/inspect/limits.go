package inspect

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/occurrence"
)

// TriggerSettings are the settings of a trigger in one queue.
type TriggerSettings struct {
	Scope   countersign.Scope
	Trigger string
	Stored  occurrence.Settings    // what was never set is zero
	Code    *occurrence.Definition // that a claim has applied last; nil if none has brought one

	// HasOnlyStored says that the store does not tell where its values come from. Stored then includes the defaults.
	HasOnlyStored bool

	// IsRateLimitRemoved says that the first definition will not bring its rate limit.
	IsRateLimitRemoved bool

	// An overridden limit was set by an operator. Program is Stored as it would be without that.
	IsConcurrencyOverridden, IsRateLimitOverridden bool
	Program                                        occurrence.Settings

	// These say that a value of Program was configured for a tenant, so that it does not follow the code even if it is the same.
	IsTenantsConcurrency, IsTenantsRateLimit bool
}

// A KindPause is the pause with which a job kind begins in each tenant that has not had it. Its JSON is stored.
type KindPause struct {
	EventStore string    `json:"event_store"`
	Trigger    string    `json:"trigger"`
	Operator   string    `json:"operator"`
	Reason     string    `json:"reason"`
	Since      time.Time `json:"since"`
}

// KindPauses is the part of a [Port] for the pauses that hold for new tenants.
type KindPauses interface {
	// ListKindPauses returns all of them, in no particular order.
	ListKindPauses(ctx context.Context) ([]KindPause, error)

	// ListRegisteredKinds returns a pause without an operator for each trigger that is registered.
	ListRegisteredKinds(ctx context.Context) ([]KindPause, error)

	// BeginKindPause stores a pause with the store's time, unless the kind has one. The tenants in which the kind is
	// not paused inherit it at once.
	BeginKindPause(ctx context.Context, p KindPause) error

	// EndKindPause ends the pause of p's kind, also where it was inherited. p has the operator who does that, and why.
	EndKindPause(ctx context.Context, p KindPause) error
}

// A NamedLimit is what is stored of a limit.
type NamedLimit struct {
	EventStore, Name string
	Code             occurrence.LimitOptions
	Override         LimitValues
	Triggers         []string // ascending
}

// LimitValues replace those of a limit. A nil field replaces nothing, and a zero one lifts that part of the limit.
type LimitValues struct {
	Concurrency *int
	RateLimit   *occurrence.RateLimit
}

// A LimitKeyUse is one key of a limit. A limit that is not per key has one, which is empty.
type LimitKeyUse struct {
	Key                  string
	Configured, Override LimitValues

	Running     int
	PausedUntil time.Time // zero unless it is paused now
	IsFull      bool      // its concurrency or its rate lets no job begin now
}

// ChangeNamedLimit is the request of [Port.ChangeNamedLimit].
type ChangeNamedLimit struct {
	LimitAddress

	// Decide gets what is stored, without the triggers and the use. The engine can call it more than once.
	Decide func(NamedLimit, LimitKeyUse) (LimitDecision, error)
}

// A LimitDecision says what to store. Without an Action in its Act, that is nothing.
type LimitDecision struct {
	Act       audit.Act
	EndsPause bool
	Override  LimitValues // of the limit or of the key, unless it ends the pause
}

// A LimitAddress names a limit, or one of its keys. A key can be empty.
type LimitAddress struct {
	EventStore, Name string
	HasKey           bool
	Key              string
}

const limitSubject = "limit"

// Subject returns the address as in "limit/default/endpoint/example.com". A limit is no record with a story, so
// [countersign.Subject.Parse] does not know this kind.
func (a LimitAddress) Subject() countersign.Subject {
	if a.HasKey {
		return countersign.NewSubject(limitSubject, a.EventStore, a.Name, a.Key)
	}
	return countersign.NewSubject(limitSubject, a.EventStore, a.Name)
}

// WithKey returns the address of a key of the same limit.
func (a LimitAddress) WithKey(key string) LimitAddress {
	return LimitAddress{EventStore: a.EventStore, Name: a.Name, HasKey: true, Key: key}
}

// Label returns the address in words, as in `limit "endpoint" for the key "example.com"`.
func (a LimitAddress) Label() string {
	if a.HasKey {
		return fmt.Sprintf("limit %q for the key %q", a.Name, a.Key)
	}
	return fmt.Sprintf("limit %q", a.Name)
}

// ParseLimitSubject is the inverse of [LimitAddress.Subject].
func ParseLimitSubject(s countersign.Subject) (_ LimitAddress, isLimit bool) {
	parts := strings.Split(string(s), "/")
	if parts[0] != limitSubject || len(parts) < 3 || len(parts) > 4 {
		return LimitAddress{}, false
	}
	for i, part := range parts {
		name, err := url.PathUnescape(part)
		if err != nil {
			return LimitAddress{}, false
		}
		parts[i] = name
	}
	a := LimitAddress{EventStore: parts[1], Name: parts[2]}
	if len(parts) == 4 {
		a = a.WithKey(parts[3])
	}
	return a, true
}

// A LimitWait says which named limit keeps a job from beginning.
type LimitWait struct {
	LimitAddress
	IsPaused bool
	Until    time.Time // no job begins before it; zero if it waits for a place
}
