package ledger

import (
	"context"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Most messages have never failed, and most stores have few letters. So whoever deletes many answers first finds out
// which of them the ledger mentions at all. It reads a small table whole, and looks each message up in a large one.

// messagesPerRow says when a table is small: if it has fewer rows than the messages divided by this.
const messagesPerRow = 8

var (
	failureKeysAfter = table.With(failuresAfter, table.Show("handler message_id"))
	failureKeyOf     = table.NewQuery(schema.FailureTable, "handler message_id", "", table.Show("handler message_id"))
	letterIDsAfter   = table.With(lettersAfter, table.Show("message_key message_id"))
	refusedKeysAfter = table.With(refusedAfter, table.Show("message_key"))
)

// FindMentioned returns the messages that have a count of failures, and those that can have a letter or a refusal.
func FindMentioned(ctx context.Context, db driver.Reader, answers []schema.AnswerRow) (failed, refused Payloads, err error) {
	failures := table.Find(failureKeysAfter, deadletter.Failure{})
	letters := table.Find(letterIDsAfter, deadletter.Head{})
	refusals := table.Find(refusedKeysAfter, schema.RefusedRow{})
	large := max(len(answers)/messagesPerRow, 1)
	failures.Limit, letters.Limit, refusals.Limit = large, large, large
	if err := db.Read(ctx, &failures.Read, &letters.Read, &refusals.Read); err != nil {
		return nil, nil, err
	}
	if failures.Found.Len()+letters.Found.Len()+refusals.Found.Len() == 0 {
		return nil, nil, nil
	}
	all := PayloadsOf(answers)
	messages := all.sorted()
	var lookUps []*driver.Read
	if failures.Found.Len() == large {
		failures = table.Find(failureKeyOf)
		for _, m := range messages {
			failures.Add(deadletter.Failure{Message: m})
		}
		lookUps = append(lookUps, &failures.Read)
	}
	lettersByID := letters
	if letters.Found.Len() == large {
		letters, lettersByID = table.Find(lettersOfKeys), lookUpLettersOf(all)
		for _, m := range messages {
			letters.Add(headOfKey(m.Key()))
		}
		lookUps = append(lookUps, &letters.Read, &lettersByID.Read)
	}
	if refusals.Found.Len() == large {
		refusals = table.Find(refusedOfKeys)
		for _, m := range messages {
			refusals.Add(refusedRowOf(refusalID{key: m.Key()}))
		}
		lookUps = append(lookUps, &refusals.Read)
	}
	if len(lookUps) > 0 {
		if err := db.Read(ctx, lookUps...); err != nil {
			return nil, nil, err
		}
	}

	failed, refused = Payloads{}, Payloads{}
	for f := range failures.Each {
		if known, isAsked := all[f.Message]; isAsked {
			failed[f.Message] = known
		}
	}
	hasID, hasKey := map[string]bool{}, map[string]bool{}
	for h := range lettersByID.Each {
		hasID[h.MessageID] = true
	}
	for h := range letters.Each {
		hasKey[h.Key] = true
	}
	for r := range refusals.Each {
		hasKey[r.Key] = true
	}
	for m, known := range all {
		if hasID[m.ID] || hasKey[m.Key()] {
			refused[m] = known
		}
	}
	return failed, refused, nil
}
