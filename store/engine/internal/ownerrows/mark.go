package ownerrows

import (
	"time"

	"github.com/countersign/countersign/store/engine/internal/schema"
)

// EffectsNotice wakes relays.
const EffectsNotice = "effects"

// markPeriod is how long the marks of an owner are the same, so that it has few of them.
const markPeriod = 10 * time.Minute

// marksFor returns the marks for the new effects of a commit.
func marksFor(owner int64, effects []schema.EffectRow, now time.Time) (marks []schema.MarkRow) {
	var first *schema.EffectRow
	for i, e := range effects {
		switch {
		case e.Phase == schema.EffectDelayed:
			marks = append(marks, schema.MarkRow{Kind: e.Kind, At: e.NotBefore.UnixMicro(), Owner: owner, Effect: e.ID})
		case e.Phase == schema.EffectQueued && (first == nil || e.ID < first.ID):
			first = &effects[i]
		}
	}
	if first != nil { // it is published first, so a relay for its kind must find the owner
		marks = append(marks, schema.MarkRow{Kind: first.Kind, At: now.Truncate(markPeriod).UnixMicro(), Owner: owner})
	}
	return marks
}

// MarkOf returns the mark that a commit has left if this was the first of its queued effects.
func MarkOf(queued schema.EffectRow) schema.MarkRow {
	return schema.MarkRow{Kind: queued.Kind, At: queued.CommittedAt.Truncate(markPeriod).UnixMicro(), Owner: queued.Owner}
}
