package outbox

import (
	"context"
	"log/slog"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A parkReport tells a relay of an effect that its request has parked. The relay can't know that by itself: a claim parks an effect
// whose attempts were lost with their relays, and a settlement parks one whose receipt can't be recorded.
type parkReport struct {
	ownerKey              int64
	owner, effect, reason string
	holdsKey              bool
}

// reportParks is called after the request has succeeded, so a transaction that is repeated reports nothing twice.
func (r *Relays) reportParks(ctx context.Context, log *slog.Logger, parks []parkReport) {
	const line = "relay: an outbox message is parked, and is not published until you act: " +
		"fix the cause and run countersign retry, or countersign skip to drop it"
	if log == nil || len(parks) == 0 {
		return
	}
	values := r.readMeta(ctx, parks)
	for _, p := range parks {
		subject := countersign.NewSubject(countersign.EffectSubject, p.owner, p.effect)
		text := line
		if p.holdsKey {
			text += ". Later messages with its key wait for it"
		}
		log.ErrorContext(ctx, text, "subject", subject, "owner", p.owner, "error", p.reason, meta.Attr(values[schema.EffectKey{Owner: p.ownerKey, ID: p.effect}]))
	}
}

var effectMeta = table.With(schema.EffectByID, table.Show("owner_key effect_id trace"))

// readMeta reads the metadata of parked effects, because most settlements read no effects. A line is logged without it
// if that fails.
func (r *Relays) readMeta(ctx context.Context, parks []parkReport) map[schema.EffectKey]meta.Values {
	found := table.Find(effectMeta)
	for _, p := range parks {
		found.Add(schema.EffectRow{Owner: p.ownerKey, Effect: durable.Effect{ID: p.effect}})
	}
	if r.db.Read(ctx, &found.Read) != nil {
		return nil
	}
	values := map[schema.EffectKey]meta.Values{}
	for row := range found.Each {
		_, values[row.Key()] = telemetry.SplitMeta(row.TraceAndMeta)
	}
	return values
}
