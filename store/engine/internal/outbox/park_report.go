package outbox

import (
	"context"
	"log/slog"

	"github.com/countersign/countersign"
)

// A parkReport tells a relay of an effect that its request has parked. The relay can't know that by itself: a claim parks an effect
// whose attempts were lost with their relays, and a settlement parks one whose receipt can't be recorded.
type parkReport struct {
	owner, effect, reason string
	holdsKey              bool
}

// reportParks is called after the request has succeeded, so a transaction that is repeated reports nothing twice.
func reportParks(ctx context.Context, log *slog.Logger, parks []parkReport) {
	const line = "relay: an outbox message is parked, and is not published until you act: " +
		"fix the cause and run countersign retry, or countersign skip to drop it"
	if log == nil {
		return
	}
	for _, p := range parks {
		subject := countersign.NewSubject(countersign.EffectSubject, p.owner, p.effect)
		text := line
		if p.holdsKey {
			text += ". Later messages with its key wait for it"
		}
		log.ErrorContext(ctx, text, "subject", subject, "owner", p.owner, "error", p.reason)
	}
}
