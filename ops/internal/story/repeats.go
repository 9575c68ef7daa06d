package story

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// isOfOwner reports whether an entry is about an owner or one of its outbox messages. A story reaches these in several
// ways: from the owner, from the cause of each message, and from a message that waits behind them.
func isOfOwner(e model.Entry) bool {
	kind := record.KindOf(e.Subject)
	return e.Stage != stageAct && (kind == countersign.OwnerSubject || kind == countersign.EffectSubject)
}

// mergeRepeats keeps one entry for each fact about an owner or an outbox message, with all that its copies know.
func mergeRepeats(entries []model.Entry) []model.Entry {
	type fact struct {
		subject          countersign.Subject
		what, detail, by string
	}
	indexOf := map[fact]int{}
	merged := make([]model.Entry, 0, len(entries))
	for _, e := range entries {
		if !isOfOwner(e) {
			merged = append(merged, e)
			continue
		}
		key := fact{subject: e.Subject, what: e.What}
		if record.KindOf(e.Subject) == countersign.OwnerSubject { // it has many commits and events
			key.detail = e.Detail
			key.by = e.By
		}
		at, isRepeat := indexOf[key]
		switch {
		case !isRepeat:
			indexOf[key] = len(merged)
			merged = append(merged, e)
		case e.HasPayload: // a list of outbox messages has no payloads
			merged[at].HasPayload = true
			merged[at].Payload = e.Payload
		}
	}
	return merged
}
