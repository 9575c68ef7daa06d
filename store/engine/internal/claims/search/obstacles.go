package search

import (
	"time"

	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Obstacles are the limits that a search has found in the way of due jobs.
type Obstacles struct {
	Full       map[jobhost.Limit]bool
	UntilToken time.Duration // the shortest wait for a rate limit, or 0
}

// NoteFull adds a limit. untilToken is 0 unless a rate or a pause is in the way.
func (o *Obstacles) NoteFull(limit jobhost.Limit, untilToken time.Duration) {
	txn.Put(&o.Full, limit, true)
	if untilToken > 0 && (o.UntilToken == 0 || untilToken < o.UntilToken) {
		o.UntilToken = untilToken
	}
}
