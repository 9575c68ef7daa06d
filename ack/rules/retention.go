package rules

import (
	"time"

	"github.com/countersign/countersign/ack"
)

const maxYear = 9999 // of a time that can be stored

// CanBePruned reports whether a record whose time is over can be deleted: the message was given up, or its effect and its local
// commit are both done.
func CanBePruned(r ack.Record) bool {
	return r.State == ack.TerminalFailure || ack.Decide(r).Acknowledge
}

// Prune reports whether a record can be deleted now. If so, no publication that was seen for it is later than through. The store
// must remember that time in the transaction that deletes the record: see [AdmitAfterPruning].
func Prune(r ack.Record, now time.Time) (through time.Time, ok bool) {
	// ExpiresAt alone does not decide: an older release leaves it as it was when a record takes terms with a longer retention.
	through = lastSeen(r)
	if r.Terms.KeepFor == 0 || r.ExpiresAt.IsZero() || through.Add(r.Terms.KeepFor).After(now) || !CanBePruned(r) {
		return time.Time{}, false
	}
	return through, true
}

// mayBePruned reports whether a message without a record may have had one. A message without a time counts as new.
func mayBePruned(req ack.AdmitDelivery, prunedThrough, now time.Time) bool {
	if req.PublishedAt.IsZero() {
		return false
	}
	if !prunedThrough.IsZero() && !req.PublishedAt.After(prunedThrough) {
		return true
	}
	return req.Terms.KeepFor > 0 && now.Sub(req.PublishedAt) > req.Terms.KeepFor
}

// lastSeen returns the time from which a record's retention counts: its latest publication, delivery or reservation.
// Stored records have no field for it.
func lastSeen(r ack.Record) time.Time {
	return latest(r.ReceivedAt, r.ReservedAt, r.ExpiresAt.Add(-r.Terms.KeepFor))
}

// retain keeps a record for at least keepFor after seen; 0 is for ever. It never shortens the retention, because the workers of
// another contract can rely on it.
func retain(r *ack.Record, seen time.Time, keepFor time.Duration) {
	longest := max(keepFor, r.Terms.KeepFor)
	expires := latest(lastSeen(*r), seen).Add(longest)
	if keepFor == 0 || r.Terms.KeepFor == 0 || expires.Year() > maxYear {
		longest = 0
		expires = time.Time{}
	}
	r.Terms.KeepFor = longest
	r.ExpiresAt = expires
}

func latest(first time.Time, others ...time.Time) time.Time {
	for _, t := range others {
		if t.After(first) {
			first = t
		}
	}
	return first
}
