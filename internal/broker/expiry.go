package broker

import "time"

// expirySlack allows for a broker that deletes late, or whose clock differs.
const expirySlack = time.Minute

// Expiry returns the ExpiresAt of a message that was just delivered. retentions are those that its broker may have, the shortest
// first. One that the message has outlived is not the broker's. The result is zero if none is left.
func Expiry(published time.Time, retentions ...time.Duration) time.Time {
	for _, retention := range retentions {
		if end := published.Add(retention); retention > 0 && !published.IsZero() && time.Since(end) < expirySlack {
			return end
		}
	}
	return time.Time{}
}
