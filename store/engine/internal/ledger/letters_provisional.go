package ledger

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A provisional letter is obsolete once its message has been handled. As with counts of failures, whoever handles it knows nothing of
// that. Reads leave those letters out, and sweeps delete them. So does whoever deletes or erases an answer.

var provisionalAfter = table.NewQuery(schema.LetterTable, "provisional", "message_key letter_id")

// Payloads has a payload for each of some messages. A sender can use one id for several, and each has its own letter.
type Payloads map[deadletter.Message]payload

// A payload tells the messages of one id apart.
type payload struct {
	sum     deadletter.Sum
	kindSum int64
}

// PayloadsOf returns the payloads that some answers belong to.
func PayloadsOf(answers []schema.AnswerRow) Payloads {
	all := make(Payloads, len(answers))
	for _, a := range answers {
		all[deadletter.Message{Handler: a.Handler, ID: a.ID}] = payload{a.BodySum, a.KindSum}
	}
	return all
}

func (p Payloads) has(h deadletter.Head) bool {
	known, ok := p[h.Message()]
	return ok && known.sum == h.PayloadSum && !deadletter.KindsDiffer(known.kindSum, h.KindSum)
}

func (p Payloads) sorted() []deadletter.Message {
	return slices.SortedFunc(maps.Keys(p), func(a, b deadletter.Message) int {
		return cmp.Or(strings.Compare(a.Handler, b.Handler), strings.Compare(a.ID, b.ID))
	})
}

// splitLetters tells the letters that count from the obsolete ones.
func splitLetters(ctx context.Context, db driver.Reader, heads []deadletter.Head) (kept, obsolete []deadletter.Head, err error) {
	answers := schema.FindAnswers(answerHeads)
	records := table.Find(evidenceOf)
	for _, h := range heads {
		switch {
		case !h.Provisional:
		case h.Handler != "":
			answers.Add(h.Handler, h.MessageID)
		default:
			records.Add(schema.EvidenceRow{Key: h.Key})
		}
	}
	if answers.Answers.LookUps.Len()+records.LookUps.Len() == 0 {
		return heads, nil, nil
	}
	if err := db.Read(ctx, &answers.Answers.Read, &answers.IDs.Read, &records.Read); err != nil {
		return nil, nil, err
	}
	answered := PayloadsOf(answers.Rows())
	proved := map[string]ack.Record{}
	for row := range records.Each {
		record, damage := row.Decode(time.Time{}) // Verify reports it
		if damage == nil && (record.State == ack.Acknowledged || ack.Decide(record).Acknowledge) {
			proved[row.Key] = record
		}
	}
	for _, h := range heads {
		record, isProved := proved[h.Key]
		isProved = isProved && h.Handler == "" && !deadletter.KindsDiffer(record.KindSum, h.KindSum)
		if h.Provisional && (answered.has(h) || isProved) {
			obsolete = append(obsolete, h)
		} else {
			kept = append(kept, h)
		}
	}
	return kept, obsolete, nil
}

// SweepLetters implements [deadletter.Store].
func (l letters) SweepLetters(ctx context.Context, p deadletter.Page) (left int, next string, err error) {
	heads, next, err := readLetters(ctx, l, provisionalAfter, p)
	if err != nil {
		return 0, "", err
	}
	kept, obsolete, err := splitLetters(ctx, l.db, heads)
	if err != nil {
		return 0, "", err
	}
	for some := range slices.Chunk(obsolete, lettersDeletedAtOnce) {
		err := l.change(ctx, "pruning", func(ctx context.Context, tx driver.Tx) error {
			_, err := deleteIfProvisional(ctx, tx, some)
			return err
		})
		if err != nil {
			return 0, "", err
		}
	}
	return len(kept), next, nil
}

// PruneProvisional looks at a page of provisional letters after a cursor, and deletes the obsolete ones. next is empty after the last page.
func PruneProvisional(ctx context.Context, l *Ledger, after string, limit int) (next string, err error) {
	_, next, err = letters{l}.SweepLetters(ctx, deadletter.Page{After: after, Limit: limit})
	return next, err
}

// DeleteProvisional implements [deadletter.Store].
func (l letters) DeleteProvisional(ctx context.Context, key string, payload deadletter.Sum) error {
	if err := countersign.CheckIdentity("key", key); err != nil {
		return err
	}
	found := table.Find(lettersOfKey, deadletter.Head{Origin: deadletter.Origin{Key: key}})
	if err := l.db.Read(ctx, &found.Read); err != nil {
		return err
	}
	heads := slices.DeleteFunc(found.Rows(), func(h deadletter.Head) bool { return h.PayloadSum != payload })
	if len(heads) == 0 {
		return nil
	}
	return l.change(ctx, key, func(ctx context.Context, tx driver.Tx) error {
		_, err := deleteIfProvisional(ctx, tx, heads)
		return err
	})
}

// lockProvisionalOf locks and returns the provisional letters of a message of ack.Once.
func lockProvisionalOf(ctx context.Context, tx driver.Tx, m deadletter.Message) ([]deadletter.Head, error) {
	found := table.Find(lettersOfMessage, deadletter.Head{Origin: deadletter.Origin{MessageID: m.ID}})
	if err := tx.Read(ctx, &found.Read); err != nil {
		return nil, err
	}
	heads := slices.DeleteFunc(found.Rows(), func(h deadletter.Head) bool { return !h.Provisional || h.Message() != m })
	if len(heads) == 0 {
		return nil, nil
	}
	held := table.Find(lockLetter, heads...)
	if err := tx.Read(ctx, &held.Read); err != nil {
		return nil, err
	}
	return held.Rows(), nil
}

// deleteProvisionalOf deletes those provisional letters of messages of ack.Once that are wanted, and returns how many.
func deleteProvisionalOf(ctx context.Context, tx driver.Tx, messages []deadletter.Message, isWanted func(deadletter.Head) bool) (int, error) {
	found := table.Find(lettersOfMessage)
	isAsked := map[string]bool{}
	for _, m := range messages {
		if !isAsked[m.ID] {
			isAsked[m.ID] = true
			found.Add(deadletter.Head{Origin: deadletter.Origin{MessageID: m.ID}})
		}
	}
	if err := tx.Read(ctx, &found.Read); err != nil {
		return 0, err
	}
	return deleteIfProvisional(ctx, tx, slices.DeleteFunc(found.Rows(), func(h deadletter.Head) bool { return !isWanted(h) }))
}

// deleteIfProvisional deletes those of the letters that are still provisional under their locks, and returns how many.
func deleteIfProvisional(ctx context.Context, tx driver.Tx, heads []deadletter.Head) (int, error) {
	if len(heads) == 0 {
		return 0, nil
	}
	held := table.Find(lockLetter, heads...)
	if err := tx.Read(ctx, &held.Read); err != nil {
		return 0, err
	}
	gone := slices.DeleteFunc(held.Rows(), func(h deadletter.Head) bool { return !h.Provisional })
	return len(gone), deleteLetters(ctx, tx, gone)
}
