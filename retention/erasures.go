package retention

import (
	"context"
	"time"

	"github.com/countersign/countersign"
)

// Erasures lists the erasures that have begun and not ended. Every backend implements it, but not its transactions.
//
// On MongoDB and SQLite, EraseOwner and DropNamespace need several transactions for many records.
// If such a call is interrupted, the same call
// deletes the rest, and so do [Run] and [PruneAll] with any policy.
type Erasures interface {
	// ListErasures returns the unfinished erasures, also those that a process is working on.
	ListErasures(ctx context.Context) ([]Erasure, error)
}

// An Erasure names an owner or a namespace of which some records are still stored.
type Erasure struct {
	Owner     string                // empty for a namespace
	Namespace countersign.Namespace // zero for an owner
	Since     time.Time             // when it began, in the store's time
}
