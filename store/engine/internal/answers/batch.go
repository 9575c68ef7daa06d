package answers

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/batch"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// # The answers of a batch
//
// A batch locks no messages, so it checks for pruned answers only after it has inserted its own:
//
//  1. Read the answers of the messages.
//  2. Insert one for each message that has none, in the order of their keys, so that two batches can't deadlock. If a
//     rival has inserted one meanwhile, the driver repeats the transaction.
//  3. Read what pruning leaves of an answer: the handlers' watermarks, and the ids that it keeps.
//  4. If those show that a message may not be new after all, take its answer back.
//
// If step 3 were a part of step 1, a rival could handle a message before step 2, and retention could prune its answer.
// The insert would then succeed, and the message would be handled twice. The window can be long, because drivers hold
// writes back until the next read or statement, which can be at the end of a slow handler. In this order, step 3 sends
// the inserts, and from then on no rival can commit an answer. A transaction with one snapshot for all its reads is
// left with the time between steps 1 and 2, which would have to exceed the retention period.

// answerHead is an answer without its content, which a batch never needs.
var answerHead = table.With(schema.AnswerByID, table.Confirmed,
	table.Show("handler message_id body_sum refused answered_at published_at"))

var idsOfHandler = table.NewQuery(schema.MessageIDTable, "handler", "", table.Show("handler"))

var batchAnswer = []byte(batch.Answer)

// InsertAnswers implements [batch.Port].
func InsertAnswers(ctx context.Context, db driver.Driver, messages []*batch.Identity) (result batch.Inserted, err error) {
	if err := db.Writable(ctx); err != nil {
		return batch.Inserted{}, err
	}
	order := sortValid(messages)
	err = db.Transact(ctx, func(ctx context.Context, tx driver.Tx) (err error) {
		result, err = insertAnswers(ctx, tx, messages, order)
		return err
	})
	return result, err
}

// sortValid returns the positions of the messages with a valid key, in the order of those keys. Messages with the same
// key keep their order.
func sortValid(messages []*batch.Identity) []int {
	order := make([]int, 0, len(messages))
	for i, m := range messages {
		if once.Key(m.Key).Check() == nil {
			order = append(order, i)
		}
	}
	slices.SortFunc(order, func(i, j int) int {
		a, b := messages[i], messages[j]
		return cmp.Or(strings.Compare(a.Handler, b.Handler), strings.Compare(a.ID, b.ID), i-j)
	})
	return order
}

func insertAnswers(ctx context.Context, tx driver.Tx, messages []*batch.Identity, order []int) (batch.Inserted, error) {
	lookUp := schema.FindAnswers(answerHead)
	answers := lookUp.Answers
	answers.LookUps.Values = make([]any, 0, answers.LookUps.Width*len(order))
	for _, i := range order {
		m := messages[i]
		answers.Add(schema.AnswerKey(m.Handler, m.ID))
		for _, id := range m.OtherIDs {
			answers.Add(schema.AnswerKey(m.Handler, id))
		}
	}
	if err := tx.Read(ctx, &answers.Read); err != nil {
		return batch.Inserted{}, err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return batch.Inserted{}, err
	}

	verdicts, rows := decideBatch(messages, order, answers.Rows(), now)
	if err := tx.Write(ctx, insertOf(rows)); err != nil {
		return batch.Inserted{}, err
	}

	watermarks, err := readPruned(ctx, tx, messages, order, lookUp)
	if err != nil {
		return batch.Inserted{}, err
	}
	var corrections []driver.Write
	if lookUp.IDs.Found.Len()+len(watermarks) > 0 {
		inserted, first := rows, verdicts
		verdicts, rows = decideBatch(messages, order, append(lookUp.Rows(), watermarks...), now)
		if !slices.EqualFunc(first, verdicts, func(a, b batch.Verdict) bool { return (a == batch.New) == (b == batch.New) }) {
			corrections = []driver.Write{table.Delete(schema.AnswerTable, inserted...).Write, insertOf(rows)}
		}
	}
	return batch.Inserted{Verdicts: verdicts, At: now}, tx.Write(ctx, append(corrections, schema.PutMessageIDs(rows...))...)
}

// readPruned returns the watermarks of the messages' handlers, and reads the ids that belong to lookUp's answers.
//
// Only the consumers of package ack store such ids. For other messages, one row of each handler shows whether there are
// any, which saves a look-up for each message.
func readPruned(
	ctx context.Context, tx driver.Tx, messages []*batch.Identity, order []int, lookUp schema.AnswerLookUp,
) ([]schema.AnswerRow, error) {
	watermarks, anyIDs := table.Find(answerHead), table.Find(idsOfHandler)
	anyIDs.Limit = 1
	for n, i := range order {
		if handler := messages[i].Handler; n == 0 || handler != messages[order[n-1]].Handler {
			watermarks.Add(schema.PrunedRow(handler, time.Time{}))
			anyIDs.Add(schema.MessageIDRow{Handler: handler})
		}
	}
	lookUp.IDs.LookUps = lookUp.Answers.LookUps // both tables have the same key
	if slices.ContainsFunc(messages, func(m *batch.Identity) bool { return m.KindSum != 0 || m.KeepsID }) {
		err := tx.Read(ctx, &lookUp.IDs.Read, &watermarks.Read)
		return watermarks.Rows(), err
	}
	err := tx.Read(ctx, &anyIDs.Read, &watermarks.Read)
	if err == nil && anyIDs.Found.Len() > 0 {
		err = tx.Read(ctx, &lookUp.IDs.Read)
	}
	return watermarks.Rows(), err
}

// insertOf returns the insert of some answers. It allocates their values at once.
func insertOf(rows []schema.AnswerRow) driver.Write {
	insert := table.Insert(schema.AnswerTable)
	insert.Values = make([]any, 0, insert.Width*len(rows))
	for _, row := range rows {
		insert.Add(row)
	}
	return insert.Write
}

// decideBatch returns the verdict of each message, and the answers of the new ones, sorted by their keys. order is the
// result of [sortValid]. stored has the known answers and watermarks.
func decideBatch(
	messages []*batch.Identity, order []int, stored []schema.AnswerRow, now time.Time,
) ([]batch.Verdict, []schema.AnswerRow) {
	known := make(knownAnswers, len(stored))
	for i := range stored {
		known.add(&stored[i])
	}
	verdicts := make([]batch.Verdict, len(messages))
	answers := make([]schema.AnswerRow, 0, len(order))
	for _, i := range order {
		m := messages[i]
		if n := len(answers); n > 0 && answers[n-1].ID == m.ID && answers[n-1].Handler == m.Handler {
			known.add(&answers[n-1]) // the batch repeats this id
		}
		if verdicts[i] = known.judge(m); verdicts[i] == batch.New {
			answers = append(answers, newAnswerRow(once.Record{Key: once.Key(m.Key), Answer: batchAnswer}, now))
		}
	}
	return verdicts, answers
}

// knownAnswers are answers by their keys. The watermark of a handler has the empty id.
type knownAnswers map[deadletter.Message]*schema.AnswerRow

func (k knownAnswers) add(row *schema.AnswerRow) {
	k[deadletter.Message{Handler: row.Handler, ID: row.ID}] = row
}

func (k knownAnswers) find(handler, id string) *schema.AnswerRow {
	return k[deadletter.Message{Handler: handler, ID: id}]
}

// judge recognises a message that is surely new, and one for which once.Do would change nothing and report no error.
func (k knownAnswers) judge(m *batch.Identity) batch.Verdict {
	if slices.ContainsFunc(m.OtherIDs, func(id string) bool { return k.find(m.Handler, id) != nil }) {
		return batch.Undecided
	}
	row := k.find(m.Handler, m.ID)
	if row == nil {
		if watermark := k.find(m.Handler, ""); watermark != nil && checkRetention(once.Key(m.Key), watermark.PublishedAt) != nil {
			return batch.Undecided
		}
		return batch.New
	}
	key := once.Key(m.Key)
	mayBeOther := m.IsPosition && !row.PublishedAt.Equal(m.PublishedAt)
	if row.Refused || !isSameMessage(*row, key) || isResent(*row, key) || mayBeOther {
		return batch.Undecided
	}
	return batch.Duplicate
}

// LabelAnswers implements [batch.Port].
func LabelAnswers(ctx context.Context, db driver.Driver, at time.Time, labels []batch.Label) error {
	if len(labels) == 0 {
		return nil
	}
	var rows schema.LabelRows
	for _, l := range labels {
		rows.Add(schema.AnswerLabelKey(newAnswerRow(once.Record{Key: once.Key(*l.Key)}, at)), l.Label)
	}
	return db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, rows.Put()) })
}
