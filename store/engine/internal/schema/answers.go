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

// PrunedRow returns the row that stores how far retention has deleted a handler's message results. through is that
// watermark: the results of messages published up to that time may be gone. The row is in the table of results, with an
// empty message id, so one query finds both the watermark and a result.
//
// The row's AnsweredAt is the watermark as releases up to 0.13 have last written it, or zero. Those releases wrote the
// watermark into both time columns, and deleted a result even if its message's key had dead letters.
func PrunedRow(handler string, through time.Time) AnswerRow {
	return AnswerRow{Record: once.Record{Key: once.Key{Handler: handler, PublishedAt: through}}}
}

// A MessageIDRow extends an [AnswerRow], the stored result of handling a message. It adds a hash of the message's kind,
// and whether the message's id must outlast retention. It is written only if one of the two is set, and is usually
// deleted with the result. It has a table of its own, because adding a column to the results makes SQLite read that
// whole table.
//
// If retention deletes the result but keeps the id, this row stays. It then takes over the message's body hash, refusal
// flag and publication time. Retention never scans this table.
type MessageIDRow struct {
	Handler, ID string
	// AnsweredAt is when the message's result was stored. This row belongs to an [AnswerRow] only if both have the same
	// time, because a message id can be reused.
	AnsweredAt time.Time
	KindSum    int64
	KeepsID    bool

	// The following fields are zero at first. Retention copies them from the message's [AnswerRow] when it deletes that
	// row but must keep the message's id.
	BodySum     []byte
	Refused     bool
	PublishedAt time.Time
}

// The table message_ids, and its look-up by handler and message id. It stores the kind hashes of handled messages, and
// the message ids that retention must keep.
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
	// unconfirmedMessageID finds a handled message's [MessageIDRow] without waiting until that row's commit is durable.
	// A read that leads to acknowledging the message must wait, and uses messageIDByID.
	unconfirmedMessageID = table.With(messageIDByID)
)

// IsLeft reports whether retention has deleted the message's stored result, and has left only this row with its id.
func (r MessageIDRow) IsLeft() bool { return len(r.BodySum) > 0 }

// MessageIDOf returns the row that stores a handled message's kind hash, and whether retention must keep the message's
// id. a is the stored result of handling that message.
func MessageIDOf(a AnswerRow) MessageIDRow {
	return MessageIDRow{Handler: a.Handler, ID: a.ID, AnsweredAt: a.AnsweredAt, KindSum: a.KindSum, KeepsID: a.KeepsID}
}

// LeftIDOf returns the [MessageIDRow] that remains when retention deletes a message's stored result but keeps its id.
func LeftIDOf(a AnswerRow) MessageIDRow {
	row := MessageIDOf(a)
	row.BodySum, row.Refused, row.PublishedAt = a.BodySum[:], a.Refused, a.PublishedAt
	return row
}

// PutMessageID returns the upsert that stores a handled message's kind hash, and whether retention must keep the
// message's id. If neither is set in a, the write is empty.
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

// FindAnswers prepares a look-up of the stored results of handled messages, using the query q. Name the messages with
// [AnswerLookUp.Add]. q must select the primary key and answered_at.
func FindAnswers(q *table.Query[AnswerRow]) AnswerLookUp {
	ids := unconfirmedMessageID
	if q.Durable {
		ids = messageIDByID
	}
	return AnswerLookUp{Answers: table.Find(q), IDs: table.Find(ids)}
}

// Add makes the look-up search for the stored result of one message, given by its handler and id. With an empty id, it
// searches for the time up to which retention has deleted the handler's results: see [PrunedRow].
func (l AnswerLookUp) Add(handler, id string) {
	l.Answers.Add(AnswerRow{Record: once.Record{Key: once.Key{Handler: handler, ID: id}}})
	if id != "" {
		l.IDs.Add(MessageIDRow{Handler: handler, ID: id})
	}
}

// Rows returns the stored results of the handled messages that the look-up has found. If retention has deleted a
// message's result but kept its id, the message gets a placeholder at the end, with IsOnlyID set.
func (l AnswerLookUp) Rows() []AnswerRow {
	return WithMessageIDs(l.Answers.Rows(), l.IDs.Rows())
}

// WithMessageIDs fills in KindSum and KeepsID in rows, the stored results of handled messages. The values come from the
// matching rows in ids. If retention has deleted a message's result but kept its id, a placeholder with IsOnlyID set is
// appended.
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

// answer returns a placeholder for a message's result that retention has deleted. It identifies the message and has
// IsOnlyID set, but lacks what the handler returned.
func (r MessageIDRow) answer() AnswerRow {
	key := once.Key{Handler: r.Handler, ID: r.ID, PublishedAt: r.PublishedAt, KindSum: r.KindSum, KeepsID: r.KeepsID}
	copy(key.BodySum[:], r.BodySum)
	return AnswerRow{Record: once.Record{Key: key, Refused: r.Refused}, AnsweredAt: r.AnsweredAt, IsOnlyID: true}
}
