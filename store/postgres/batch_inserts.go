package postgres

import (
	"bytes"
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/deferred"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// # The jobs of one handler
//
// Deferred inserts that trust the same cached rows, as the jobs of one kind and queue do, form an [insertBatch]. One
// statement checks those rows, and inserts all the jobs. What else a job costs depends on its id:
//
//   - A generated id is new, and costs nothing.
//   - The ids of [Tx.Record] are looked up together when the batch is flushed. A job whose id exists gets a statement
//     of its own, which tells a duplicate from a conflict.
//   - A typed job with an id must know at once whether it is new, so it keeps its round trip. That trip inserts only
//     the id, and the job's other rows join the batch: see [transaction.tryJob].

// A pendingInsert is a deferred insert that has no statement yet.
type pendingInsert struct {
	deferred.Insert
	onVerdict func(row []any) // see [bodyRun.awaitVerdict]; nil without Unless
}

// queueInsert queues the statement for a deferred insert.
func (t *transaction) queueInsert(insert pendingInsert) {
	st := t.store.texts.DeferredInsert(insert.Insert)
	st.OnRow = insert.onVerdict
	t.queued = append(t.queued, st)
}

// assume records that an insert of this attempt has trusted cached rows.
func (run *bodyRun) assume(a deferred.Assumption) {
	if !slices.Contains(run.assumed, a) {
		run.assumed = append(run.assumed, a)
	}
}

// An insertBatch is the deferred inserts that share one [deferred.Assumption], which is also its key.
type insertBatch struct {
	deferred.BatchSize
	inserts []pendingInsert
}

// addToBatch adds a deferred insert to a batch if an earlier insert has trusted the same cached rows, and reports
// whether it has. It replaces the insert's byte values with copies, because the caller may reuse their memory.
func (t *transaction) addToBatch(insert pendingInsert) bool {
	changesRows := slices.ContainsFunc(insert.Rows, func(w driver.Write) bool { return w.Kind != driver.Insert })
	if changesRows || !t.CanBatch() || !slices.Contains(t.body.assumed, insert.Assumed) {
		return false
	}
	b, _ := t.OpenBatch(insert.Assumed).(*insertBatch)
	if b == nil || b.IsFull() {
		b = &insertBatch{}
		t.AddBatch(insert.Assumed, b)
	}
	size := 0
	for _, w := range insert.Rows {
		size += driver.BytesOf(w.Values...)
		for i, value := range w.Values {
			if value, isBytes := value.([]byte); isBytes {
				w.Values[i] = bytes.Clone(value)
			}
		}
	}
	b.Add(1, size)
	b.inserts = append(b.inserts, insert)
	return true
}

// minIDsToRead is the number of ids from which a batch looks them up together. That takes a round trip, which costs
// more than a few further statements do.
const minIDsToRead = 8

// Flush implements [deferred.Batch].
func (b *insertBatch) Flush(ctx context.Context, tx driver.Tx) error {
	t := tx.(*transaction)
	var ids []*deferred.Duplicate
	for _, insert := range b.inserts {
		if insert.Unless != nil {
			ids = append(ids, insert.Unless)
		}
	}
	readsIDs := len(ids) >= minIDsToRead
	var stored storedIDs
	if readsIDs {
		var err error
		if stored, err = readStoredIDs(ctx, t, ids); err != nil {
			return err
		}
	}
	merged := deferred.Insert{Assumed: b.inserts[0].Assumed}
	for i, insert := range b.inserts {
		if insert.Unless != nil && (!readsIDs || stored.contentOf(insert.Unless) != nil) {
			t.queueInsert(insert)
			continue
		}
		for _, w := range insert.Rows {
			merged.Rows = mergeWrite(merged.Rows, w, len(b.inserts)-i)
		}
	}
	if len(merged.Rows) > 0 {
		t.queueInsert(pendingInsert{Insert: merged})
	}
	return nil
}

// mergeWrite adds the rows of w to the write of the same sort in all. If there is none, it appends one with room for
// about n rows.
func mergeWrite(all []driver.Write, w driver.Write, n int) []driver.Write {
	i := slices.IndexFunc(all, func(other driver.Write) bool { return other.Change == w.Change })
	if i < 0 {
		i = len(all)
		all = append(all, driver.Write{Change: w.Change, Rows: driver.Rows{Width: w.Width, Values: make([]any, 0, n*w.Width)}})
	}
	all[i].Values = append(all[i].Values, w.Values...)
	return all
}

// triesBeforeBatching is how many jobs in a row are tried whole, before later ones leave their rows to a batch. Those
// rows cost a round trip before the user's next statement, which only a long series of jobs makes up for.
const triesBeforeBatching = 4

// tryJob is [transaction.Try] for a job, whose first row is that of its id.
func (t *transaction) tryJob(ctx context.Context, insert deferred.Insert) (isInserted bool, err error) {
	buffer, isBuffered := t.s.(*bufferedSession)
	tries := 0
	if isBuffered {
		tries = buffer.triesInARow
	}
	if tries >= triesBeforeBatching && t.canTryIDAlone(buffer, insert) {
		return t.tryIDAlone(ctx, buffer, insert)
	}
	st := t.store.texts.TriedInsert(insert)
	st.OnRow = func([]any) { t.wrote, isInserted = true, true }
	t.renewState(st)
	err = t.run(ctx, st)
	if isInserted && t.snapshot.hasSnapshot { // later reads of these tables must not move to a second connection
		for _, w := range insert.Rows {
			t.snapshot.markChanged(w.Table, false)
		}
	}
	if isBuffered && isInserted && insert.Assumed != nil {
		buffer.triesInARow = tries + 1
		t.body.assume(insert.Assumed)
	}
	return isInserted, err
}

// canTryIDAlone reports whether a job's id may be inserted ahead of the buffered statements, and the job be deferred.
//
// Only batches may be overtaken, because they can't have the same id. And this attempt must have trusted the job's
// cached rows before, so that a cache which was outdated from the start does not make the handler run again.
func (t *transaction) canTryIDAlone(buffer *bufferedSession, insert deferred.Insert) bool {
	return t.CanBatch() && t.CanDefer() && t.body.rerun.IsPossible() && slices.Contains(t.body.assumed, insert.Assumed) &&
		!slices.ContainsFunc(buffer.pending, func(st *pgsql.Statement) bool { return !pgsql.IsPlaceholder(st) })
}

// tryIDAlone inserts a job's id at once, and defers the job's other rows if that id was new.
func (t *transaction) tryIDAlone(ctx context.Context, buffer *bufferedSession, insert deferred.Insert) (isInserted bool, _ error) {
	st := t.store.texts.InsertIfNew(insert.Rows[0])
	if t.failed = buffer.session.run(ctx, st); t.failed != nil || !pgsql.HasInserted(st) {
		return false, t.failed
	}
	t.Defer(deferred.Insert{Assumed: insert.Assumed, Rows: insert.Rows[1:]})
	return true, nil
}
