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

	// IsOnlyID says that retention has deleted the result of the message's handler, and kept the message's id to detect
	// a redelivery. The content of this row then comes from a [MessageIDRow].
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

// AnswerKey returns a row that has only the key of a message's answer, for a look-up.
func AnswerKey(handler, id string) AnswerRow {
	return AnswerRow{Record: once.Record{Key: once.Key{Handler: handler, ID: id}}}
}

// PrunedRow returns a marker row that says up to when a message handler's stored results have been cleaned up. The
// results of messages published up to the time through may be gone. The marker is stored among the results, with an
// empty message id, so one query finds both the marker and a result.
//
// Releases up to 0.13 also wrote that time into the marker's AnsweredAt, which is otherwise zero. Up to that time, a
// result may be gone even if its message's key had dead letters.
func PrunedRow(handler string, through time.Time) AnswerRow {
	return AnswerRow{Record: once.Record{Key: once.Key{Handler: handler, PublishedAt: through}}}
}

// A MessageIDRow stores two extra columns for an [AnswerRow], the stored result of handling a message. One is a hash of
// the message's type. The other says whether to keep the message's id after the result has expired. The row is written
// only if one of the two is set. It has a table of its own, because adding a column to the results makes SQLite read
// that whole table.
//
// The row is usually deleted with the result. If the id must be kept, the row stays, and gets a copy of the result's
// body hash, refusal flag and publication time. The clean-up of expired results never scans this table.
type MessageIDRow struct {
	Handler, ID string
	// AnsweredAt is when the result of handling the message was stored. A message id can be reused, so this row extends
	// the [AnswerRow] with the same id only if their AnsweredAt is equal too.
	AnsweredAt time.Time
	KindSum    int64
	KeepsID    bool

	// BodySum, Refused and PublishedAt are zero while the message's result, an [AnswerRow], is stored. They are copied
	// from that result when it expires, if the message's id must be kept to detect redeliveries.
	BodySum     []byte
	Refused     bool
	PublishedAt time.Time
}

// MessageIDTable stores extra data about handled messages: a hash of each message's type, and whether to keep its id
// after its stored result has expired. Its queries look a message up by handler and id.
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
	// unconfirmedMessageID looks up a handled message's [MessageIDRow], and may return a row whose commit is not
	// durable yet. Don't acknowledge a message based on it. Use messageIDByID for that, which waits for durability.
	unconfirmedMessageID = table.With(messageIDByID)
)

// IsLeft reports whether retention has deleted the message's stored result, and has left only this row with its id.
func (r MessageIDRow) IsLeft() bool { return len(r.BodySum) > 0 }

// MessageIDOf returns the [MessageIDRow] for a, the stored result of handling a message. The row has a hash of the
// message's type, and says whether to keep the message's id after the result has expired.
func MessageIDOf(a AnswerRow) MessageIDRow {
	return MessageIDRow{Handler: a.Handler, ID: a.ID, AnsweredAt: a.AnsweredAt, KindSum: a.KindSum, KeepsID: a.KeepsID}
}

// LeftIDOf returns the [MessageIDRow] that remains when retention deletes a message's stored result but keeps its id.
func LeftIDOf(a AnswerRow) MessageIDRow {
	row := MessageIDOf(a)
	row.BodySum, row.Refused, row.PublishedAt = a.BodySum[:], a.Refused, a.PublishedAt
	return row
}

// PutMessageIDs returns an upsert of the [MessageIDRow] of each answer. That row holds KindSum, a hash of the message's
// type, and the flag KeepsID. An answer in which both are zero gets no row.
func PutMessageIDs(answers ...AnswerRow) driver.Write {
	write := table.Put(MessageIDTable)
	for _, a := range answers {
		if a.KindSum != 0 || a.KeepsID {
			write.Add(MessageIDOf(a))
		}
	}
	return write.Write
}

// An AnswerLookUp finds the stored results of handled messages, which are spread over two tables. Pass both of its
// reads to one call of the driver's Read, so that they see the same snapshot.
type AnswerLookUp struct {
	Answers *table.Read[AnswerRow]
	IDs     *table.Read[MessageIDRow]
}

// FindAnswers prepares a look-up of the stored results of handled messages, using the query q. Name the messages with
// [AnswerLookUp.Add]. q must select the primary key and answered_at.
func FindAnswers(q *table.Query[AnswerRow]) AnswerLookUp {
	ids := unconfirmedMessageID
	if q.Durable {
		ids = messageIDByID
	}
	return AnswerLookUp{Answers: table.Find(q), IDs: table.Find(ids)}
}

// Add adds one message to the look-up, given by its handler and id. An empty id finds the handler's marker row instead,
// which says up to when its stored results have been deleted: see [PrunedRow].
func (l AnswerLookUp) Add(handler, id string) {
	l.Answers.Add(AnswerKey(handler, id))
	if id != "" {
		l.IDs.Add(MessageIDRow{Handler: handler, ID: id})
	}
}

// Rows returns the stored results of the handled messages that the look-up has found. If retention has deleted a
// message's result but kept its id, the message gets a placeholder at the end, with IsOnlyID set.
func (l AnswerLookUp) Rows() []AnswerRow {
	return WithMessageIDs(l.Answers.Rows(), l.IDs.Rows())
}

// WithMessageIDs joins the two tables that describe handled messages. rows are the stored results, and get their
// KindSum and KeepsID from the matching rows in ids. A message in ids can have no result, because that has expired. For
// such a message, a placeholder with IsOnlyID set is appended.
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

// answer returns a placeholder result for a handled message whose real result has expired and was deleted. The
// placeholder identifies the message and has IsOnlyID set. It lacks what the handler returned.
func (r MessageIDRow) answer() AnswerRow {
	key := once.Key{Handler: r.Handler, ID: r.ID, PublishedAt: r.PublishedAt, KindSum: r.KindSum, KeepsID: r.KeepsID}
	copy(key.BodySum[:], r.BodySum)
	return AnswerRow{Record: once.Record{Key: key, Refused: r.Refused}, AnsweredAt: r.AnsweredAt, IsOnlyID: true}
}
