package ledger

import (
	"context"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The record of a gate decides what can be done with the letter of its message. The other letters of its key are those
// of messages that the gate has not admitted.

// isOfGate reports whether a letter is known to be that of a gate. A letter without a handler can also be one that
// ack.Once of 1d212f7b has stored. That has no record, and its refusal has no fingerprint.
func (o outcomes) isOfGate(h deadletter.Head) bool {
	_, hasRecord := o.records[h.Key]
	refusal := o.refusals[refusalID{h.Key, h.Delivery}]
	hasFingerprint := refusal.Fingerprint.Version != 0
	return h.Handler == "" && (h.Provisional || hasRecord || hasFingerprint || isCurable(h, refusal))
}

// isCurable reports whether a gate has found a message malformed that a new deployment can admit. A refusal has no
// column for that, so the beginnings of these reasons are stored format.
func isCurable(h deadletter.Head, r schema.RefusedRow) bool {
	isOfContract := strings.HasPrefix(r.Reason, "schema version ") || strings.HasPrefix(r.Reason, "the fingerprint can't be made")
	isOfOnce := h.Reason == "its key or its time of publication is malformed"
	return h.IsKeyless() && !isOfOnce || r.Refusal == ack.Malformed && isOfContract
}

// refusalOfGate returns why a gate has not admitted the message of a letter. It is empty for the record's own message.
//
// A sender can give two messages one key and one id, so that their letters share a refusal. And a refusal can expire
// before its letter. So if the record has counted a conflict, the letter's reason says whether it is that one.
func (o outcomes) refusalOfGate(h deadletter.Head) ack.Refusal {
	record, hasRecord := o.records[h.Key]
	r := o.refusals[refusalID{h.Key, h.Delivery}]
	isAdmittedSince := r.Refusal != ack.Conflict && record.ReceivedAt.After(r.FirstAt)
	switch {
	case deadletter.KindsDiffer(record.KindSum, h.KindSum) && !h.IsKeyless():
		return ack.Conflict
	case (!hasRecord || record.Conflicts > 0) && hasReasonOf(h, deadletter.Conflict):
		return ack.Conflict
	case !hasRecord && hasReasonOf(h, deadletter.RetentionGap):
		return ack.RetentionGap
	case r.Refusal == ack.Exhausted, r.Refusal == ack.Conflict && record.Conflicts > 0, isAdmittedSince:
		return ""
	}
	return r.Refusal
}

// hasReasonOf reports whether a gate has refused the message of a letter for an obstacle, at first or in a replay.
func hasReasonOf(h deadletter.Head, obstacle deadletter.Obstacle) bool {
	word, _, _ := strings.Cut(h.Reason, ": ")
	return word == string(obstacle) || strings.HasPrefix(h.Reason, deadletter.RefusedReplayPrefix+obstacle.Cause())
}

// gateLetterHandledAt returns when a gate has finished the message of a letter, or zero.
func (o outcomes) gateLetterHandledAt(h deadletter.Head) time.Time {
	if o.refusalOfGate(h) != "" {
		return time.Time{}
	}
	return o.gateHandledAt(ack.RefusedDelivery{Key: h.Key, Refusal: ack.Exhausted})
}

// obstacleAtGate returns what is known to prevent the replay of a gate's letter that is not handled, or "".
func (o outcomes) obstacleAtGate(h deadletter.Head) deadletter.Obstacle {
	record := o.records[h.Key]
	isCall := record.Terms.Effect == ack.ExternalWithKey || record.Terms.Effect == ack.ExternalWithoutLookup
	switch refusal := o.refusalOfGate(h); {
	case h.IsPartial():
		return deadletter.Incomplete
	case refusal == ack.Conflict:
		return deadletter.Conflict
	case refusal == ack.RetentionGap:
		return deadletter.RetentionGap
	case h.Consumer() == "", refusal == ack.Malformed && !isCurable(h, o.refusals[refusalID{h.Key, h.Delivery}]):
		return deadletter.Malformed
	case record.State == ack.TerminalFailure && !record.CanReopen():
		return deadletter.GivenUp
	case record.State == ack.EffectIndeterminate, isCall && record.Unanswered:
		return deadletter.InDoubt
	}
	return ""
}

// awaitsReopening reports whether a letter is that of a record which an operator can reopen. Neither of them expires.
func (o outcomes) awaitsReopening(h deadletter.Head) bool {
	return h.Handler == "" && o.records[h.Key].CanReopen() && o.refusalOfGate(h) == "" && !h.IsPartial()
}

// findAwaitingReopening returns the keys of those records that stay, because a replay of their letter can reopen them.
func findAwaitingReopening(ctx context.Context, db driver.Reader, rows []schema.EvidenceRow) (map[string]bool, error) {
	heads := newLookUps(lettersOfKeys, headOfKey)
	for _, row := range rows {
		if row.Listed == string(ack.TerminalFailure) {
			heads.add(row.Key)
		}
	}
	if len(heads.isAsked) == 0 {
		return nil, nil
	}
	if err := db.Read(ctx, &heads.found.Read); err != nil {
		return nil, err
	}
	o, err := readOutcomes(ctx, db, heads.found.Rows(), nil)
	awaits := map[string]bool{}
	for h := range heads.found.Each {
		awaits[h.Key] = awaits[h.Key] || o.awaitsReopening(h)
	}
	return awaits, err
}

// endMarkOfGate is [endMark] for a gate. That has stored the evidence, and any refusal, while it tried the letter.
func endMarkOfGate(
	ctx context.Context, tx driver.Tx, h deadletter.Head, m deadletter.Mark, r deadletter.Result, now time.Time,
) error {
	if r.HandledAs == "" && !r.HasMoved {
		if err := noteFailedReplay(ctx, tx, &h, r, now); err != nil {
			return err
		}
		var labels schema.LabelRows
		labels.Add(schema.LetterLabelKey(h), r.Label)
		if err := tx.Write(ctx, labels.Put()); err != nil {
			return err
		}
		return unmark(ctx, tx, h, m)
	}
	o, err := readOutcomes(ctx, tx, []deadletter.Head{h}, nil)
	if err != nil {
		return err
	}
	if !o.gateLetterHandledAt(h).IsZero() {
		return unmark(ctx, tx, h, m)
	}
	// No record of its key speaks for the letter, so it would look unhandled for ever.
	if err := deleteLetters(ctx, tx, []deadletter.Head{h}); err != nil {
		return err
	}
	return tx.Write(ctx, table.Delete(schema.RefusedTable, refusedRowOf(refusalID{h.Key, h.Delivery})).Write)
}
