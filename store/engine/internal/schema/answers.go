package schema

import (
	"time"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// An AnswerRow is the first answer to a message.
type AnswerRow struct {
	once.Record
	AnsweredAt time.Time

	// IsOnlyID says that pruning has deleted the answer, and that the row was made from a [MessageIDRow].
	IsOnlyID bool
}

// The tables and common queries of answers.
var (
	AnswerTable = table.New("answers", func(r *AnswerRow) []table.Column {
		return []table.Column{
			table.Key("handler", &r.Handler).Max(idBytes),
			table.Key("message_id", &r.ID).Max(idBytes),
			table.Required("body_sum", &r.BodySum),
			table.Required("refused", &r.Refused),
			table.Required("answer", &r.Answer).Max(once.MaxAnswerBytes),
			table.Required("answered_at", &r.AnsweredAt),
			table.Optional("published_at", &r.PublishedAt),
		}
	})
	AnswerByID = table.NewQuery(AnswerTable, "handler message_id", "", table.Confirmed)
)

// PrunedRow returns the row that says up to when the answers of a handler may be deleted. It is among the answers, and
// has no message id, so that a message needs only one query.
//
// Its AnsweredAt is the part of that watermark which releases up to 0.13 have raised, or zero. They wrote the watermark
// into both columns, and deleted answers whatever dead letters their keys had.
func PrunedRow(handler string, through time.Time) AnswerRow {
	return AnswerRow{Record: once.Record{Key: once.Key{Handler: handler, PublishedAt: through}}}
}
