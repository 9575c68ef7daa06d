package owners

import "github.com/countersign/countersign/store/engine/internal/schema"

// MarkOf returns the mark that a commit has left if this was the first of its queued effects.
func MarkOf(queued schema.EffectRow) schema.MarkRow {
	return schema.MarkRow{Kind: queued.Kind, At: queued.CommittedAt.Truncate(markPeriod).UnixMicro(), Owner: queued.Owner}
}
