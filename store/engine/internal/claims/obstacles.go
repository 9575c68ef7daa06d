package claims

import (
	"time"

	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// obstacles are the limits that a search has found in the way of due jobs.
type obstacles struct {
	full       map[jobhost.Limit]bool
	untilToken time.Duration // the shortest wait for a rate limit, or 0
}

func (o *obstacles) noteFull(limit jobhost.Limit, untilToken time.Duration) {
	txn.Put(&o.full, limit, true)
	if untilToken > 0 && (o.untilToken == 0 || untilToken < o.untilToken) {
		o.untilToken = untilToken
	}
}
