package selftest

import (
	"context"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
)

func (b *broken) EraseAnswer(ctx context.Context, r once.EraseAnswer) (bool, error) {
	return through(ctx, b, r, b.handle.EraseAnswer)
}

// changesAnswers returns a fault of the driver in the inserts of answers. A batch has no public method that could have
// one.
func changesAnswers(change func(*driver.Write)) fault {
	return fault{driver: &driverFault{writes: func(writes []driver.Write) []driver.Write {
		for i, w := range writes {
			if w.Len() > 0 && w.Table.Name == "answers" && w.Kind == driver.Insert {
				change(&writes[i])
			}
		}
		return writes
	}}}
}

var answerMutants = []mutant{
	{"forgets later publications of an answered message", "once/answers_outlive_their_latest_publication", sends(func(_ *broken, k *once.Key) { k.BodySum[0]++ })},
	{"only says that an answer is erased", "once/erased_answers_stay_handled", instead(func(_ context.Context, _ *broken, r once.EraseAnswer, _ func(once.EraseAnswer) (any, error)) (any, error) {
		return r.ID != "unknown", r.Check()
	})},
	{"keeps no publication with an answer", "once/positions_can_be_reused", records(func(r *once.Record) { r.PublishedAt = time.Time{} })},
	{"replaces the answer of a rival batch", "once/concurrent_batches_handle_each_message_once", changesAnswers(func(w *driver.Write) {
		w.Change = &driver.Change{Kind: driver.Put, Table: w.Table}
	})},
	{"inserts only the first answer of a batch", "once/batches_handle_only_new_messages", changesAnswers(func(w *driver.Write) {
		w.Values = w.Values[:min(len(w.Values), w.Width)]
	})},
	{"keeps no id beyond its answer", "once/ids_can_outlive_their_answers", records(func(r *once.Record) { r.KeepsID = false })},
	{"takes a position for a key", "evidence/positions_can_be_reused", sends(func(_ *broken, r *ack.AdmitDelivery) { r.KeyIsPosition = false })},
	{"lists every rejected message as malformed", "once/rejected_messages_are_listed", sends(func(_ *broken, r *ack.AdmitDelivery) { r.Refusal = "" })},
}
