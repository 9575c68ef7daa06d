package prune

import "time"

// isExpired reports whether the record of a message can be deleted.
func isExpired(published, recorded, cut time.Time) bool {
	return !published.IsZero() && !published.After(cut) && !recorded.After(cut)
}
