package ledger

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A handler's watermark refuses an old message, because its answer may have been deleted. A spared letter needs no such
// guard, so it can be replayed at any age:
//
//   - When it was stored, its key had no answer, and it was newer than the watermark.
//   - If its own message is answered later, pruning deletes the letter together with that answer.
//   - If another message with its key is answered later, pruning leaves the id, which makes the replay a conflict.
//
// A keyless letter is never spared, because pruning can't know which key its replay will find.

// needsPruningState reports whether a letter can be spared.
func needsPruningState(h deadletter.Head) bool { return h.Handler != "" && !h.IsKeyless() }

// lookUpAnswerOf asks for the answer of a letter that is being stored, and for the watermark of its handler.
func lookUpAnswerOf(h deadletter.Head) schema.AnswerLookUp {
	answers := schema.FindAnswers(answerHeads)
	if needsPruningState(h) {
		answers.Add(h.Handler, h.MessageID)
		answers.Add(h.Handler, "")
	}
	return answers
}

// pruningOf returns the state of a letter that is being stored. h has its earlier state, if it was stored before. found
// is the result of [lookUpAnswerOf].
func pruningOf(h deadletter.Head, found []schema.AnswerRow) deadletter.Pruning {
	if !needsPruningState(h) {
		return ""
	}
	for _, row := range found {
		isTooOld := !h.PublishedAt.IsZero() && countersign.CheckRetention("", "", h.PublishedAt, row.PublishedAt) != nil
		if row.ID != "" || isTooOld && h.Pruning != deadletter.Spared {
			return deadletter.Exposed
		}
	}
	return deadletter.Spared
}

// isSpared reports whether the replay of a letter can ignore the watermark. A letter of a release up to 0.13 has no
// state. It is spared unless the pruning of those releases has passed it: see [schema.PrunedRow].
func (o outcomes) isSpared(h deadletter.Head) bool {
	if h.Pruning != "" || h.IsKeyless() || o.isOfGate(h) {
		return h.Pruning == deadletter.Spared
	}
	refusal := o.refusals[refusalID{h.Key, h.Delivery}].Refusal
	oldWatermark := o.answers[deadletter.Message{Handler: h.Consumer()}].AnsweredAt
	isPassed := countersign.CheckRetention("", "", cmp.Or(h.PublishedAt, h.KeptAt), oldWatermark) != nil
	return !isPassed && refusal != ack.RetentionGap && refusal != ack.Conflict
}

// FindContested returns those answered messages whose keys have the letter of another message, unless that letter is a
// conflict. Only their ids keep it from being replayed. Call it after [DeleteHandled].
func FindContested(ctx context.Context, tx driver.Tx, answered Payloads) (map[deadletter.Message]bool, error) {
	found := lookUpLettersOf(answered)
	if err := tx.Read(ctx, &found.Read); err != nil {
		return nil, err
	}
	heads := slices.DeleteFunc(found.Rows(), func(h deadletter.Head) bool {
		_, isAnswered := answered[messageOf(h)]
		return !isAnswered || h.IsKeyless()
	})
	o, err := readOutcomes(ctx, tx, heads, nil)
	if err != nil {
		return nil, err
	}
	contested := map[deadletter.Message]bool{}
	for _, h := range heads {
		// Two messages with one key can share a refusal, so that of a spared letter can be another's.
		isConflict := o.refusals[refusalID{h.Key, h.Delivery}].Refusal == ack.Conflict && h.Pruning != deadletter.Spared
		if !isConflict && !o.isOfGate(h) {
			contested[messageOf(h)] = true
		}
	}
	return contested, nil
}

// lookUpLettersOf asks for the letters with the ids of some messages, of any handler.
func lookUpLettersOf(answered Payloads) *table.Read[deadletter.Head] {
	heads := newLookUps(lettersOfMessage, func(id string) deadletter.Head {
		return deadletter.Head{Origin: deadletter.Origin{MessageID: id}}
	})
	for _, m := range answered.sorted() {
		heads.add(m.ID)
	}
	return heads.found
}

// findSparedProvisional returns those failing messages that have a provisional letter which is not exposed.
func findSparedProvisional(
	ctx context.Context, db driver.Reader, failures []deadletter.Failure,
) (map[deadletter.Message]bool, error) {
	if len(failures) == 0 {
		return nil, nil
	}
	messages := Payloads{}
	for _, f := range failures {
		messages[f.Message] = payload{}
	}
	heads := lookUpLettersOf(messages)
	if err := db.Read(ctx, &heads.Read); err != nil {
		return nil, err
	}
	found := map[deadletter.Message]bool{}
	for h := range heads.Each {
		if h.Provisional && h.Pruning != deadletter.Exposed {
			found[h.Message()] = true
		}
	}
	return found, nil
}
