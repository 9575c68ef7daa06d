package verify

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/transitions"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	messageIDsAfter = table.NewQuery(schema.MessageIDTable, "", "handler message_id")
	answerTimeByID  = table.With(schema.AnswerByID, table.Show("handler message_id answered_at"))
)

// answer verifies the record of a message. An erased answer is empty, and a refusal has any text.
func (v *verifier) answer(r schema.AnswerRow) {
	v.looked()
	what := fmt.Sprintf("answer of handler %q to message %q", r.Handler, r.ID)
	switch {
	case r.ID == "" && r.PublishedAt.IsZero():
		v.wrong(0, "answer_horizon", fmt.Sprintf("handler %q", r.Handler), "the time up to which its answers were pruned is missing")
	case r.ID == "":
		v.pruneMark(0, fmt.Sprintf("handler %q", r.Handler), r.PublishedAt)
	case !r.Refused && len(r.Answer) > 0 && !json.Valid(r.Answer):
		v.wrong(0, "answer", what, "it is not JSON")
	}
}

// messageIDs verifies that each row has its answer, or else all that pruning leaves of one.
func (v *verifier) messageIDs(ctx context.Context) error {
	check := func(page *table.Read[schema.MessageIDRow]) error {
		answers := table.Find(answerTimeByID)
		for row := range page.Each {
			var key schema.AnswerRow
			key.Handler, key.ID = row.Handler, row.ID
			answers.Add(key)
		}
		if err := v.db.Read(ctx, &answers.Read); err != nil {
			return err
		}
		answeredAt := map[[2]string]time.Time{}
		for a := range answers.Each {
			answeredAt[[2]string{a.Handler, a.ID}] = a.AnsweredAt
		}
		for row := range page.Each {
			v.looked()
			what := fmt.Sprintf("id of message %q of handler %q", row.ID, row.Handler)
			switch {
			case row.IsLeft() && len(row.BodySum) != sha256.Size:
				v.wrong(0, "answer", what, "the hash of its body has %d bytes", len(row.BodySum))
			case !row.IsLeft() && !answeredAt[[2]string{row.Handler, row.ID}].Equal(row.AnsweredAt):
				v.wrong(0, "row_without_parent", what, "it has a row in message_ids, and its answer is missing")
			}
		}
		return nil
	}
	return table.EachPage(ctx, v.db, messageIDsAfter, schema.MessageIDRow{}, check)
}

var evidenceStates = reachableStates()

func reachableStates() (all []ack.State) {
	for _, t := range transitions.All() {
		if t.To != "" && !slices.Contains(all, t.To) {
			all = append(all, t.To)
		}
	}
	return all
}

// evidence verifies the record of a message.
func (v *verifier) evidence(row schema.EvidenceRow) {
	v.looked()
	what := fmt.Sprintf("evidence about message %q", row.Key)
	r, err := row.Decode(time.Time{})
	if err != nil {
		v.wrong(0, "evidence_record", what, "%v", err)
		return
	}
	if !slices.Contains(evidenceStates, r.State) {
		v.wrong(0, "evidence_state", what, "its state %q is unknown", r.State)
	}
	if r.Key != row.Key {
		v.wrong(0, "evidence_record", what, "it is that of message %q", r.Key)
	}
	if again, err := schema.NewEvidenceRow(r); err != nil || again.Listed != row.Listed || again.ExpiresAt.UnixMicro() != row.ExpiresAt.UnixMicro() {
		v.wrong(0, "evidence_index", what, "it can't be found as one in state %s that expires at %v", r.State, r.ExpiresAt)
	}
	if missing := transitions.MissingField(r); missing != "" {
		v.wrong(0, "evidence_missing", what, "its state is %s, without %s", r.State, missing)
	}
}

func (v *verifier) refusedDelivery(r schema.RefusedRow) {
	v.looked()
	if r.Count < 1 || r.Refusal == "" {
		v.wrong(0, "refused_delivery", fmt.Sprintf("refused delivery %q of message %q", r.Delivery, r.Key), "it has no refusal, or never came")
	}
}

// latestRefusal verifies a property of the store, if it has a consumer's latest refusal.
func (v *verifier) latestRefusal(row schema.PropertyRow) {
	if !strings.HasPrefix(row.Name, schema.LatestRefusalsPrefix) {
		return
	}
	v.looked()
	if _, isIntact := schema.DecodeLatestRefusal(row); !isIntact {
		v.wrong(0, "evidence_record", fmt.Sprintf("property %q", row.Name), "it is not the latest refusal of a consumer")
	}
}

// watermark verifies a property of the store, if it is a watermark.
func (v *verifier) watermark(row schema.PropertyRow) {
	if !strings.HasPrefix(row.Name, ledger.WatermarkPrefix) {
		return
	}
	v.looked()
	what := fmt.Sprintf("property %q", row.Name)
	through, err := time.Parse(time.RFC3339Nano, row.Value)
	if err != nil {
		v.wrong(0, "evidence_record", what, "%v", err)
	}
	v.pruneMark(0, what, through)
}

var partNamesAfter = table.NewQuery(schema.LetterPartTable, "", "message_key letter_id", table.Show("message_key letter_id"))

func letterName(key, id string) string { return fmt.Sprintf("dead letter %s of message %q", id, key) }

// letters verifies that each whole letter has the content that its id is the hash of. A partial one is still with its broker.
func (v *verifier) letters(ctx context.Context) error {
	for s := table.NewScan(schema.LetterTable, math.MinInt64); ; s.Take() {
		head, err := s.Next(ctx, v.db)
		if head == nil || err != nil {
			return err
		}
		v.looked()
		if head.IsPartial() {
			continue
		}
		_, isIntact, err := ledger.ReadContent(ctx, v.db, *head)
		if err != nil {
			return err
		}
		if !isIntact {
			v.wrong(0, "dead_letter_content", letterName(head.Key, head.ID), "its parts are not the %d bytes that were stored", head.Stored)
		}
	}
}

// strayLetterParts finds content that nobody could find or erase.
func (v *verifier) strayLetterParts(ctx context.Context) error {
	return table.EachPage(ctx, v.db, partNamesAfter, schema.LetterPartRow{}, func(page *table.Read[schema.LetterPartRow]) error {
		heads := table.Find(schema.LetterByID)
		hasHead := map[[2]string]bool{}
		for part := range page.Each {
			v.looked()
			name := [2]string{part.Key, part.Letter}
			if _, isAsked := hasHead[name]; !isAsked {
				hasHead[name] = false
				heads.Add(deadletter.Head{Origin: deadletter.Origin{Key: part.Key}, ID: part.Letter})
			}
		}
		if err := v.db.Read(ctx, &heads.Read); err != nil {
			return err
		}
		for head := range heads.Each {
			hasHead[[2]string{head.Key, head.ID}] = true
		}
		for part := range page.Each {
			if !hasHead[[2]string{part.Key, part.Letter}] {
				v.wrong(0, "row_without_parent", letterName(part.Key, part.Letter), "it has parts, and no row in dead_letters")
			}
		}
		return nil
	})
}

// replayMark verifies a property of the store, if it marks a letter for replay. It need not have a letter, because 1d212f7b deletes
// letters without their marks.
func (v *verifier) replayMark(row schema.PropertyRow) {
	if !strings.HasPrefix(row.Name, schema.ReplaysPrefix) {
		return
	}
	v.looked()
	if _, isIntact := schema.DecodeReplay(row); !isIntact {
		v.wrong(0, "replay_mark", fmt.Sprintf("property %q", row.Name), "it is not the mark of its dead letter")
	}
}

func (v *verifier) failures(ctx context.Context) error {
	return table.Each(ctx, v.db, schema.FailureTable, func(f deadletter.Failure) {
		v.looked()
		if f.Attempts < 1 {
			v.wrong(0, "failed_attempts", fmt.Sprintf("failed attempts of handler %q at message %q", f.Handler, f.ID), "there are none")
		}
	})
}
