package schema

import (
	"crypto/sha256"
	"time"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// An AnswerRow is the stored result of the first handling of a message. Later deliveries get it instead of running the
// handler.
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

// PrunedRow returns the row with a handler's watermark: the time of publication up to which its answers may be deleted.
// The row is stored among the answers with an empty message id, so that one query finds both it and an answer.
//
// Its AnsweredAt is the part of that watermark which releases up to 0.13 have raised, or zero. They wrote the watermark
// into both columns, and deleted answers whatever dead letters their keys had.
func PrunedRow(handler string, through time.Time) AnswerRow {
	return AnswerRow{Record: once.Record{Key: once.Key{Handler: handler, PublishedAt: through}}}
}

// A MessageIDRow holds further fields of an answer. They have a table of their own, because adding a column to the
// answers makes SQLite read that whole table. The row is written with an answer that has a kind or must keep its id,
// and is usually deleted with it.
//
// If pruning keeps the id, it moves the rest of the answer here, except for the content. No pass of pruning reads this
// table.
type MessageIDRow struct {
	Handler, ID string
	AnsweredAt  time.Time // ties the row to its answer, because an id can be used again
	KindSum     int64
	KeepsID     bool

	// These are zero until pruning has deleted the answer.
	BodySum     []byte
	Refused     bool
	PublishedAt time.Time
}

// The table of message ids, and its query.
var (
	MessageIDTable = table.New("message_ids", func(r *MessageIDRow) []table.Column {
		return []table.Column{
			table.Key("handler", &r.Handler).Max(idBytes),
			table.Key("message_id", &r.ID).Max(idBytes),
			table.Required("answered_at", &r.AnsweredAt),
			table.Optional("kind_sum", &r.KindSum),
			table.Optional("keeps_id", &r.KeepsID),
			table.Optional("body_sum", &r.BodySum).Max(sha256.Size),
			table.Optional("refused", &r.Refused),
			table.Optional("published_at", &r.PublishedAt),
		}
	})
	messageIDByID = table.NewQuery(MessageIDTable, "handler message_id", "", table.Confirmed)
	// unconfirmedMessageID does not wait until its rows are durable. Only a read whose result is acknowledged must
	// wait.
	unconfirmedMessageID = table.With(messageIDByID)
)

// IsLeft reports whether pruning has deleted the answer, and has left this row in its place.
func (r MessageIDRow) IsLeft() bool { return len(r.BodySum) > 0 }

// MessageIDOf returns the [MessageIDRow] that is stored alongside an answer.
func MessageIDOf(a AnswerRow) MessageIDRow {
	return MessageIDRow{Handler: a.Handler, ID: a.ID, AnsweredAt: a.AnsweredAt, KindSum: a.KindSum, KeepsID: a.KeepsID}
}

// LeftIDOf returns the [MessageIDRow] that remains when pruning deletes an answer and keeps its id.
func LeftIDOf(a AnswerRow) MessageIDRow {
	row := MessageIDOf(a)
	row.BodySum, row.Refused, row.PublishedAt = a.BodySum[:], a.Refused, a.PublishedAt
	return row
}

// PutMessageID returns the write of an answer's [MessageIDRow]. The write is empty unless the answer has a kind or must
// keep its id.
func PutMessageID(a AnswerRow) driver.Write {
	write := table.Put(MessageIDTable)
	if a.KindSum != 0 || a.KeepsID {
		write.Add(MessageIDOf(a))
	}
	return write.Write
}

// An AnswerLookUp finds the answers to some messages, in the tables of answers and of message ids. Pass both reads to
// one call of Read, so that they see the same snapshot.
type AnswerLookUp struct {
	Answers *table.Read[AnswerRow]
	IDs     *table.Read[MessageIDRow]
}

// FindAnswers returns an empty [AnswerLookUp] that reads answers with q. The query must return the key and answered_at.
func FindAnswers(q *table.Query[AnswerRow]) AnswerLookUp {
	ids := unconfirmedMessageID
	if q.Durable {
		ids = messageIDByID
	}
	return AnswerLookUp{Answers: table.Find(q), IDs: table.Find(ids)}
}

// Add adds a message to the look-up. An empty id asks for the handler's [PrunedRow].
func (l AnswerLookUp) Add(handler, id string) {
	l.Answers.Add(AnswerRow{Record: once.Record{Key: once.Key{Handler: handler, ID: id}}})
	if id != "" {
		l.IDs.Add(MessageIDRow{Handler: handler, ID: id})
	}
}

// Rows returns the answers with their kinds, and then an empty answer for each id that pruning has left.
func (l AnswerLookUp) Rows() []AnswerRow {
	return WithMessageIDs(l.Answers.Rows(), l.IDs.Rows())
}

// WithMessageIDs copies the fields of each [MessageIDRow] into its answer, and appends an empty answer for each id that
// pruning has left.
func WithMessageIDs(rows []AnswerRow, ids []MessageIDRow) []AnswerRow {
	if len(ids) == 0 {
		return rows
	}
	positions := make(map[[2]string]int, len(rows))
	for n, row := range rows {
		positions[[2]string{row.Handler, row.ID}] = n
	}
	for _, id := range ids {
		n, hasAnswer := positions[[2]string{id.Handler, id.ID}]
		switch {
		case hasAnswer && rows[n].AnsweredAt.Equal(id.AnsweredAt):
			rows[n].KindSum, rows[n].KeepsID = id.KindSum, id.KeepsID
		case !hasAnswer && id.IsLeft():
			rows = append(rows, id.answer())
		}
	}
	return rows
}

// answer returns the empty answer that stands for a pruned message whose id was kept.
func (r MessageIDRow) answer() AnswerRow {
	key := once.Key{Handler: r.Handler, ID: r.ID, PublishedAt: r.PublishedAt, KindSum: r.KindSum, KeepsID: r.KeepsID}
	copy(key.BodySum[:], r.BodySum)
	return AnswerRow{Record: once.Record{Key: key, Refused: r.Refused}, AnsweredAt: r.AnsweredAt, IsOnlyID: true}
}
