package inspect

import (
	"context"
	"time"
)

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
