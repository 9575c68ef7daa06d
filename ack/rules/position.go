package rules

import (
	"slices"
	"time"

	"github.com/countersign/countersign/ack"
)

// maxClockSkew is how far a broker's clock may be ahead of both the store's and the worker's.
const maxClockSkew = 24 * time.Hour

// isOtherPublication reports whether the record belongs to another message that had the same position in a stream.
func isOtherPublication(r ack.Record, req ack.AdmitDelivery) bool {
	if !req.KeyIsPosition || req.PublishedAt.IsZero() {
		return false
	}
	if !r.PublishedAt.IsZero() {
		return !r.PublishedAt.Equal(req.PublishedAt.Truncate(time.Microsecond))
	}
	// Older releases don't store the broker's time. A message can't have been received before it was published, but clocks differ.
	otherContent := slices.ContainsFunc(req.Fingerprints, func(f ack.Fingerprint) bool { return f.Version == r.Fingerprint.Version && f != r.Fingerprint })
	if otherContent {
		return req.PublishedAt.After(r.ReceivedAt)
	}
	return req.PublishedAt.Sub(latest(r.ReceivedAt, r.DeliveryEnds)) > maxClockSkew
}
