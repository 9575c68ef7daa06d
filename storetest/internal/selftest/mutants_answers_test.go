package selftest

import (
	"context"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/once"
)

func (b *broken) EraseAnswer(ctx context.Context, r once.EraseAnswer) (bool, error) {
	return through(ctx, b, r, b.handle.EraseAnswer)
}

var answerMutants = []mutant{
	{"forgets later publications of an answered message", "once/answers_outlive_their_latest_publication", sends(func(_ *broken, k *once.Key) { k.BodySum[0]++ })},
	{"only says that an answer is erased", "once/erased_answers_stay_handled", instead(func(_ context.Context, _ *broken, r once.EraseAnswer, _ func(once.EraseAnswer) (any, error)) (any, error) {
		return r.ID != "unknown", r.Check()
	})},
	{"keeps no publication with an answer", "once/positions_can_be_reused", records(func(r *once.Record) { r.PublishedAt = time.Time{} })},
	{"keeps no id beyond its answer", "once/ids_can_outlive_their_answers", records(func(r *once.Record) { r.KeepsID = false })},
	{"takes a position for a key", "evidence/positions_can_be_reused", sends(func(_ *broken, r *ack.AdmitDelivery) { r.KeyIsPosition = false })},
	{"lists every rejected message as malformed", "once/rejected_messages_are_listed", sends(func(_ *broken, r *ack.AdmitDelivery) { r.Refusal = "" })},
}
