package ledger

import (
	"context"
	"slices"
	"time"

	ackrules "github.com/countersign/countersign/ack/rules"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	lettersByExpiry = table.NewQuery(schema.LetterTable, "", "expires_at message_key letter_id")
	lettersOfKeys   = table.NewQuery(schema.LetterTable, "message_key", "")
)

// pruneLetters deletes at most limit letters that have expired, and returns how many. Each has a transaction, because it can be large.
func (l *Ledger) pruneLetters(ctx context.Context, limit int, now time.Time) (pruned int, err error) {
	isKept := func(h deadletter.Head) bool { return h.ExpiresAt.IsZero() || h.ExpiresAt.After(now) }
	after := deadletter.Head{ExpiresAt: time.UnixMicro(-1)}
	for pruned < limit {
		oldest := table.Find(lettersByExpiry, after)
		oldest.Limit = limit
		if err := l.db.Read(ctx, &oldest.Read); err != nil {
			return pruned, err
		}
		expired := slices.DeleteFunc(oldest.Rows(), isKept)
		unneeded, err := l.withoutNeeded(ctx, expired)
		if err != nil {
			return pruned, err
		}
		for _, h := range unneeded[:min(len(unneeded), limit-pruned)] {
			err := letters{l}.change(ctx, "pruning", func(ctx context.Context, tx driver.Tx) error {
				held := table.Find(lockLetter, h)
				if err := tx.Read(ctx, &held.Read); err != nil {
					return err
				}
				return deleteLetters(ctx, tx, slices.DeleteFunc(held.Rows(), isKept)) // it can have come again since
			})
			if err != nil {
				return pruned, err
			}
			pruned++
		}
		if len(expired) < limit {
			break
		}
		after = expired[len(expired)-1]
	}
	return pruned, nil
}

// withoutNeeded leaves out the letters of unfinished records and of those that can be reopened, and the provisional
// letters that will go with their records.
func (l *Ledger) withoutNeeded(ctx context.Context, heads []deadletter.Head) ([]deadletter.Head, error) {
	o, err := readOutcomes(ctx, l.db, heads, nil)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(heads), func(h deadletter.Head) bool {
		record, hasRecord := o.records[h.Key]
		return hasRecord && (!ackrules.CanBePruned(record) || isOfRecord(h) || o.awaitsReopening(h))
	}), nil
}

// isOfRecord reports whether a letter is the provisional one of a gate.
func isOfRecord(h deadletter.Head) bool { return h.Provisional && h.Handler == "" }

// deleteProvisionalOfRecords is called when records are deleted, because only they say that their letters are obsolete.
func deleteProvisionalOfRecords(ctx context.Context, tx driver.Tx, keys []string) error {
	if len(keys) == 0 {
		return nil
	}
	found := table.Find(lettersOfKeys)
	for _, key := range keys {
		found.Add(deadletter.Head{Origin: deadletter.Origin{Key: key}})
	}
	if err := tx.Read(ctx, &found.Read); err != nil {
		return err
	}
	_, err := deleteIfProvisional(ctx, tx, slices.DeleteFunc(found.Rows(), func(h deadletter.Head) bool { return !isOfRecord(h) }))
	return err
}
