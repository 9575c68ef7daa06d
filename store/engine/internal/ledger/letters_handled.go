package ledger

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Only an answer or a record says that a refused message was handled. So its refusals and letters are deleted with that at the latest.

// handledLife is how long the refusals and the letters of a message stay after ack.Once has handled it. An operator can still read
// their story, and those who count refusals need not step over them for as long as answers are kept.
const handledLife = 24 * time.Hour

var refusedOfKeys = table.NewQuery(schema.RefusedTable, "message_key", "")

// DeleteHandled deletes the refusals and the letters of answered messages. Call it before you delete the answers.
func DeleteHandled(ctx context.Context, tx driver.Tx, answered Payloads) error {
	var keys []string
	for _, m := range answered.sorted() {
		keys = append(keys, m.Key())
	}
	heads := lookUpLettersOf(answered)
	if err := tx.Read(ctx, &heads.Read); err != nil {
		return err
	}
	for h := range heads.Each {
		if answered.has(h) { // the second id of a position has the key of the first
			keys = append(keys, h.Key)
		}
	}
	return deleteHandledOfKeys(ctx, tx, keys)
}

// deleteHandledOfKeys deletes those refusals and letters of some keys whose messages were handled.
func deleteHandledOfKeys(ctx context.Context, tx driver.Tx, keys []string) error {
	if len(keys) == 0 {
		return nil
	}
	refused := newLookUps(refusedOfKeys, func(key string) schema.RefusedRow { return refusedRowOf(refusalID{key: key}) })
	heads := newLookUps(lettersOfKeys, headOfKey)
	for _, key := range keys {
		refused.add(key)
		heads.add(key)
	}
	if err := tx.Read(ctx, &refused.found.Read, &heads.found.Read); err != nil {
		return err
	}
	o, err := readOutcomes(ctx, tx, heads.found.Rows(), refused.found.Rows())
	if err != nil {
		return err
	}
	handledLetters := slices.DeleteFunc(heads.found.Rows(), func(h deadletter.Head) bool { return o.letterHandledAt(h).IsZero() })
	handledRefusals := slices.DeleteFunc(refused.found.Rows(), func(r schema.RefusedRow) bool { return o.refusalHandledAt(r).IsZero() })
	if len(handledLetters)+len(handledRefusals) == 0 {
		return nil
	}
	held := table.Find(lockLetter, handledLetters...)
	if err := tx.Read(ctx, &held.Read); err != nil {
		return err
	}
	if err := deleteLetters(ctx, tx, held.Rows()); err != nil {
		return err
	}
	return tx.Write(ctx, table.Delete(schema.RefusedTable, handledRefusals...).Write)
}

// PruneHandled looks at a page of refusals after a cursor. It deletes those whose messages ack.Once has handled long enough ago, and
// their letters. Those of a gate expire as its contract says. next is empty after the last page.
// With the first page, it also prunes the consumers' latest refusals.
func PruneHandled(ctx context.Context, l *Ledger, after string, now time.Time, limit int) (next string, err error) {
	if after == "" {
		if err := pruneLatestRefusals(ctx, l, now); err != nil {
			return "", err
		}
	}
	rows, next, err := l.readRefused(ctx, ack.ListRefusedDeliveries{After: after, Limit: limit})
	if err != nil {
		return "", err
	}
	o, err := noteHandled(ctx, l.db, rows)
	if err != nil {
		return "", err
	}
	var keys []string
	for _, r := range rows {
		_, isOfGate := o.records[r.Key]
		if !isOfGate && !r.HandledAt.IsZero() && now.Sub(r.HandledAt) > handledLife {
			keys = append(keys, r.Key)
		}
	}
	for some := range slices.Chunk(slices.Compact(keys), lettersDeletedAtOnce) {
		err := letters{l}.change(ctx, "pruning", func(ctx context.Context, tx driver.Tx) error { return deleteHandledOfKeys(ctx, tx, some) })
		if err != nil {
			return "", err
		}
	}
	return next, nil
}
