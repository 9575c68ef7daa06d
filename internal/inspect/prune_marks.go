package inspect

import (
	"time"

	"github.com/countersign/countersign/audit"
)

// The kinds of a [PruneMark].
const (
	MarkOfHandler = "handler"
	MarkOfOwner   = "owner"
	MarkOfScope   = "scope"
)

// A PruneMark says up to when the records of a handler, an owner or a scope of the ledger were pruned.
type PruneMark struct {
	Kind, Name string
	From, To   time.Time // before and after the repair
}

// LowerPruneMarks is the request of [Port].LowerPruneMarks.
type LowerPruneMarks struct {
	Act       audit.Act
	NotBefore time.Time // no mark is set to an earlier time; can be zero
	DryRun    bool
}
