package prune

import (
	"time"

	"github.com/countersign/countersign/store/engine/internal/schema"
)

// An expiry decides which records can be deleted. Those from cut or earlier are old.
type expiry struct{ cut time.Time }

// coversMessage keeps a message without a time of publication for ever, because a later delivery could not be told from a new one.
func (e expiry) coversMessage(published, recorded time.Time) bool {
	return !published.IsZero() && !published.After(e.cut) && !recorded.After(e.cut)
}

// coversAnswer keeps the row without an id: see [schema.PrunedRow].
func (e expiry) coversAnswer(r schema.AnswerRow) bool {
	return r.ID != "" && e.coversMessage(r.PublishedAt, r.AnsweredAt)
}

func (e expiry) coversInboxRecord(r schema.InboxRow) bool {
	return e.coversMessage(r.PublishedAt, r.CommittedAt)
}

// coversEffect keeps pending effects. The others are deleted with their receipts, if those are old, too.
func (e expiry) coversEffect(r schema.EffectRow) bool {
	return r.ReceiptID != "" && !r.CommittedAt.After(e.cut)
}

func (e expiry) coversReceipt(r schema.ReceiptRow) bool { return !r.CommittedAt.After(e.cut) }

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
