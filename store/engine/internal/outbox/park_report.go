package outbox

import (
	"context"

	"github.com/countersign/countersign/internal/port"
)

// A parkReport tells a relay of an effect that its request has parked. The relay can't know that by itself: a claim parks an effect
// whose attempts were lost with their relays, and a settlement parks one whose receipt can't be recorded.
type parkReport struct{ owner, effect, reason string }

// reportParks is called after the request has succeeded, so a transaction that is repeated reports nothing twice.
func reportParks(ctx context.Context, parks []parkReport) {
	if len(parks) == 0 {
		return
	}
	report := port.MarksOf(ctx).Parked
	if report == nil {
		return
	}
	for _, p := range parks {
		report(p.owner, p.effect, p.reason)
	}
}
