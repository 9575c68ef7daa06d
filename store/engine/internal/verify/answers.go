package verify

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"time"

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
