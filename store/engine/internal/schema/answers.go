package schema

import (
	"crypto/sha256"
	"time"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// An AnswerRow is an "answer": the stored result of the first handling of a message. Later deliveries of the message
// get that result instead of running the handler.
type AnswerRow struct {
	once.Record
	AnsweredAt time.Time

	// IsOnlyID says that retention has deleted the handler's stored result and kept only the message's id. This row was
	// then rebuilt from a [MessageIDRow].
	IsOnlyID bool
}

// The table of answers, which are the stored results of handled messages, and its look-up by handler and message id.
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

// PrunedRow returns the row with a handler's retention watermark: the stored results of messages published up to that
// time may have been deleted. The row is stored among the results with an empty message id, so that one query finds
// both the watermark and a message's result.
//
// The row's AnsweredAt is the watermark as far as releases up to 0.13 have raised it, or zero. Those releases wrote the
// watermark into both time columns, and deleted a result even if its message's key had dead letters.
func PrunedRow(handler string, through time.Time) AnswerRow {
	return AnswerRow{Record: once.Record{Key: once.Key{Handler: handler, PublishedAt: through}}}
}

// A MessageIDRow holds further fields of an answer, the stored result of handling a message. These fields have a table
// of their own, because adding a column to the answers makes SQLite read that whole table. The row is written only if
// the message's kind is known or its id must outlast retention, and is usually deleted with the answer.
//
// If retention deletes the answer but keeps the id, it moves the answer's other fields here, except for the result
// itself. Retention never scans this table.
type MessageIDRow struct {
	Handler, ID string
	AnsweredAt  time.Time // equals the time in the message's [AnswerRow]; it links the rows, as an id can be reused
	KindSum     int64
	KeepsID     bool

	// The following fields are zero until retention deletes the message's stored result and moves them here.
	BodySum     []byte
	Refused     bool
	PublishedAt time.Time
}

// The table with further fields of handled messages, and its look-up by handler and message id.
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
	// unconfirmedMessageID is messageIDByID without the wait until the rows found are durable. Only a read that leads
	// to a message being acknowledged needs that wait.
	unconfirmedMessageID = table.With(messageIDByID)
)

// IsLeft reports whether retention has deleted the message's stored result, and has left only this row with its id.
func (r MessageIDRow) IsLeft() bool { return len(r.BodySum) > 0 }

// MessageIDOf returns the [MessageIDRow] that is stored alongside a, the result of a handled message.
func MessageIDOf(a AnswerRow) MessageIDRow {
	return MessageIDRow{Handler: a.Handler, ID: a.ID, AnsweredAt: a.AnsweredAt, KindSum: a.KindSum, KeepsID: a.KeepsID}
}

// LeftIDOf returns the [MessageIDRow] that remains when retention deletes a message's stored result but keeps its id.
func LeftIDOf(a AnswerRow) MessageIDRow {
	row := MessageIDOf(a)
	row.BodySum, row.Refused, row.PublishedAt = a.BodySum[:], a.Refused, a.PublishedAt
	return row
}

// PutMessageID returns the upsert of the [MessageIDRow] that goes with a handled message's result. The write is empty
// unless the message's kind is known or its id must outlast retention.
func PutMessageID(a AnswerRow) driver.Write {
	write := table.Put(MessageIDTable)
	if a.KindSum != 0 || a.KeepsID {
		write.Add(MessageIDOf(a))
	}
	return write.Write
}

// An AnswerLookUp finds the stored results of handled messages, which are spread over two tables. Pass both of its
// reads to one call of the driver's Read, so that they see the same snapshot.
type AnswerLookUp struct {
	Answers *table.Read[AnswerRow]
	IDs     *table.Read[MessageIDRow]
}

// FindAnswers returns an empty look-up for the stored results of handled messages, which reads them with q. The query
// must return the primary key and answered_at.
func FindAnswers(q *table.Query[AnswerRow]) AnswerLookUp {
	ids := unconfirmedMessageID
	if q.Durable {
		ids = messageIDByID
	}
	return AnswerLookUp{Answers: table.Find(q), IDs: table.Find(ids)}
}

// Add adds a message to the look-up. An empty id asks for the handler's retention watermark instead: see [PrunedRow].
func (l AnswerLookUp) Add(handler, id string) {
	l.Answers.Add(AnswerRow{Record: once.Record{Key: once.Key{Handler: handler, ID: id}}})
	if id != "" {
		l.IDs.Add(MessageIDRow{Handler: handler, ID: id})
	}
}

// Rows returns the stored message results that the look-up has found, merged from both tables. They are followed by an
// empty result for each message of which retention has kept only the id.
func (l AnswerLookUp) Rows() []AnswerRow {
	return WithMessageIDs(l.Answers.Rows(), l.IDs.Rows())
}

// WithMessageIDs joins the stored results of messages with their further fields in ids. It also appends an empty result
// for each message of which retention has kept only the id.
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

// answer returns an [AnswerRow] without content, for a message whose stored result was deleted while its id was kept.
func (r MessageIDRow) answer() AnswerRow {
	key := once.Key{Handler: r.Handler, ID: r.ID, PublishedAt: r.PublishedAt, KindSum: r.KindSum, KeepsID: r.KeepsID}
	copy(key.BodySum[:], r.BodySum)
	return AnswerRow{Record: once.Record{Key: key, Refused: r.Refused}, AnsweredAt: r.AnsweredAt, IsOnlyID: true}
}
