package ledger

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	ackrules "github.com/countersign/countersign/ack/rules"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	lettersByExpiry = table.NewQuery(schema.LetterTable, "", "expires_at message_key letter_id")
	lettersOfKeys   = table.NewQuery(schema.LetterTable, "message_key", "")
)

// pruneLetters deletes at most limit letters that have expired, and returns how many. Each has a transaction, because it can be large.
func (l *Ledger) pruneLetters(ctx context.Context, limit int, now time.Time) (pruned int, err error) {
	isKept := func(h deadletter.Head) bool { return h.ExpiresAt.IsZero() || h.ExpiresAt.After(now) }
	after := deadletter.Head{ExpiresAt: time.UnixMicro(-1)}
	for pruned < limit {
		oldest := table.Find(lettersByExpiry, after)
		oldest.Limit = limit
		if err := l.db.Read(ctx, &oldest.Read); err != nil {
			return pruned, err
		}
		expired := slices.DeleteFunc(oldest.Rows(), isKept)
		unneeded, err := l.withoutNeeded(ctx, expired)
		if err != nil {
			return pruned, err
		}
		for _, h := range unneeded[:min(len(unneeded), limit-pruned)] {
			err := letters{l}.change(ctx, "pruning", func(ctx context.Context, tx driver.Tx) error {
				held := table.Find(lockLetter, h)
				if err := tx.Read(ctx, &held.Read); err != nil {
					return err
				}
				return deleteLetters(ctx, tx, slices.DeleteFunc(held.Rows(), isKept)) // it can have come again since
			})
			if err != nil {
				return pruned, err
			}
			pruned++
		}
		if len(expired) < limit {
			break
		}
		after = expired[len(expired)-1]
	}
	return pruned, nil
}

// withoutNeeded leaves out the letters of unfinished records and of those that can be reopened, and the provisional
// letters that will go with their records.
func (l *Ledger) withoutNeeded(ctx context.Context, heads []deadletter.Head) ([]deadletter.Head, error) {
	o, err := readOutcomes(ctx, l.db, heads, nil)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(heads), func(h deadletter.Head) bool {
		record, hasRecord := o.records[h.Key]
		return hasRecord && (!ackrules.CanBePruned(record) || isOfRecord(h) || o.awaitsReopening(h))
	}), nil
}

// isOfRecord reports whether a letter is the provisional one of a gate.
func isOfRecord(h deadletter.Head) bool { return h.Provisional && h.Handler == "" }

// deleteProvisionalOfRecords is called when records are deleted, because only they say that their letters are obsolete.
func deleteProvisionalOfRecords(ctx context.Context, tx driver.Tx, keys []string) error {
	if len(keys) == 0 {
		return nil
	}
	found := table.Find(lettersOfKeys)
	for _, key := range keys {
		found.Add(deadletter.Head{Origin: deadletter.Origin{Key: key}})
	}
	if err := tx.Read(ctx, &found.Read); err != nil {
		return err
	}
	_, err := deleteIfProvisional(ctx, tx, slices.DeleteFunc(found.Rows(), func(h deadletter.Head) bool { return !isOfRecord(h) }))
	return err
}

// Only an answer or a record says that a refused message was handled. So its refusals and letters are deleted with that at the latest.

// handledLife is how long the refusals and the letters of a message stay after ack.Once has handled it. An operator can still read
// their story, and those who count refusals need not step over them for as long as answers are kept.
const handledLife = 24 * time.Hour

var refusedOfKeys = table.NewQuery(schema.RefusedTable, "message_key", "")

// DeleteHandled deletes the refusals and the letters of answered messages. Call it before you delete the answers.
func DeleteHandled(ctx context.Context, tx driver.Tx, answered Payloads) error {
	var keys []string
	for _, m := range answered.sorted() {
		keys = append(keys, m.Key())
	}
	heads := lookUpLettersOf(answered)
	if err := tx.Read(ctx, &heads.Read); err != nil {
		return err
	}
	for h := range heads.Each {
		if answered.has(h) { // the second id of a position has the key of the first
			keys = append(keys, h.Key)
		}
	}
	return deleteHandledOfKeys(ctx, tx, keys)
}

// deleteHandledOfKeys deletes those refusals and letters of some keys whose messages were handled.
func deleteHandledOfKeys(ctx context.Context, tx driver.Tx, keys []string) error {
	if len(keys) == 0 {
		return nil
	}
	refused := newLookUps(refusedOfKeys, func(key string) schema.RefusedRow { return refusedRowOf(refusalID{key: key}) })
	heads := newLookUps(lettersOfKeys, headOfKey)
	for _, key := range keys {
		refused.add(key)
		heads.add(key)
	}
	if err := tx.Read(ctx, &refused.found.Read, &heads.found.Read); err != nil {
		return err
	}
	o, err := readOutcomes(ctx, tx, heads.found.Rows(), refused.found.Rows())
	if err != nil {
		return err
	}
	handledLetters := slices.DeleteFunc(heads.found.Rows(), func(h deadletter.Head) bool { return o.letterHandledAt(h).IsZero() })
	handledRefusals := slices.DeleteFunc(refused.found.Rows(), func(r schema.RefusedRow) bool { return o.refusalHandledAt(r).IsZero() })
	if len(handledLetters)+len(handledRefusals) == 0 {
		return nil
	}
	held := table.Find(lockLetter, handledLetters...)
	if err := tx.Read(ctx, &held.Read); err != nil {
		return err
	}
	if err := deleteLetters(ctx, tx, held.Rows()); err != nil {
		return err
	}
	return tx.Write(ctx, table.Delete(schema.RefusedTable, handledRefusals...).Write)
}

// PruneHandled looks at a page of refusals after a cursor. It deletes those whose messages ack.Once has handled long enough ago, and
// their letters. Those of a gate expire as its contract says. next is empty after the last page.
// With the first page, it also prunes the consumers' latest refusals.
func PruneHandled(ctx context.Context, l *Ledger, after string, now time.Time, limit int) (next string, err error) {
	if after == "" {
		if err := pruneLatestRefusals(ctx, l, now); err != nil {
			return "", err
		}
	}
	rows, next, err := l.readRefused(ctx, ack.ListRefusedDeliveries{After: after, Limit: limit})
	if err != nil {
		return "", err
	}
	o, err := noteHandled(ctx, l.db, rows)
	if err != nil {
		return "", err
	}
	var keys []string
	for _, r := range rows {
		_, isOfGate := o.records[r.Key]
		if !isOfGate && !r.HandledAt.IsZero() && now.Sub(r.HandledAt) > handledLife {
			keys = append(keys, r.Key)
		}
	}
	for some := range slices.Chunk(slices.Compact(keys), lettersDeletedAtOnce) {
		err := letters{l}.change(ctx, "pruning", func(ctx context.Context, tx driver.Tx) error { return deleteHandledOfKeys(ctx, tx, some) })
		if err != nil {
			return "", err
		}
	}
	return next, nil
}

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
