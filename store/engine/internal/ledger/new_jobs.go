package ledger

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/guarded"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// This file reads, deletes and replays the rows of new_jobs. [inspect.NewJobs] documents the reads.

const newJobNames = "number kind id order_key unique_key limit_key tenant event_store cause inserted_at due_at data_subject"

var (
	newJobsAfter       = table.With(schema.NewJobsAfter, table.Show(newJobNames))
	newJobNumbersAfter = table.With(schema.NewJobsAfter, table.Show("number"))
	newJobByNumber     = table.NewQuery(schema.NewJobTable, "number", "", table.Show(newJobNames))
	letterKeysAfter    = table.With(lettersAfter, table.Show("message_key letter_id"))
	partAt             = table.NewQuery(schema.LetterPartTable, "message_key letter_id start", "")
)

// mostRefusedCounted is as for other dead letters.
const mostRefusedCounted = 1_000

// CountNewJobs implements [inspect.NewJobs].
func CountNewJobs(ctx context.Context, db driver.Reader) (inspect.NewJobCounts, error) {
	first := table.Find(newJobsAfter, schema.BeforeNewJobs())
	first.Limit = 1
	pending := table.Find(newJobNumbersAfter, schema.BeforeNewJobs())
	pending.Limit = occurrence.MaxCount
	letters := table.Find(letterKeysAfter, headOfKey(deadletter.NewJobsPrefix))
	letters.Limit = mostRefusedCounted
	if err := db.Read(ctx, &first.Read, &pending.Read, &letters.Read); err != nil {
		return inspect.NewJobCounts{}, err
	}
	counts := inspect.NewJobCounts{Pending: pending.Found.Len(), Refused: len(onlyOfNewJobs(letters.Rows()))}
	counts.IsCut = counts.Pending == pending.Limit || counts.Refused == letters.Limit
	for row := range first.Each {
		counts.First = newJobOf(row.Key(), row)
	}
	return counts, nil
}

func onlyOfNewJobs(heads []deadletter.Head) []deadletter.Head {
	return slices.DeleteFunc(heads, func(h deadletter.Head) bool { return !deadletter.IsOfNewJob(h.Key) })
}

func newJobOf(key string, r schema.NewJobRow) inspect.NewJob {
	return inspect.NewJob{
		Key: key, Scope: r.Scope(), Kind: r.Kind, ID: r.ID, UniqueKey: r.UniqueKey, OrderKey: r.OrderKey, LimitKey: r.LimitKey,
		Cause: countersign.Subject(r.Cause), Label: r.Label(), InsertedAt: r.InsertedAt, DueAt: r.DueAt,
	}
}

var errNewJobsCursor = &countersign.MalformedError{Field: "after", Reason: "is not from another page"}

// ListNewJobs implements [inspect.NewJobs]. Its cursor is the last key.
func ListNewJobs(ctx context.Context, db driver.Reader, req inspect.ListNewJobs) (rows []inspect.NewJob, next string, err error) {
	if req.Refused {
		return listRefusedRows(ctx, db, req)
	}
	after := schema.BeforeNewJobs()
	if req.After != "" {
		number, isKey := schema.NumberOfNewJob(req.After)
		if !isKey {
			return nil, "", errNewJobsCursor
		}
		after.Number = number
	}
	found := table.Find(newJobsAfter, after)
	found.Limit = req.Limit
	if err := db.Read(ctx, &found.Read); err != nil {
		return nil, "", err
	}
	for row := range found.Each {
		rows = append(rows, newJobOf(row.Key(), row))
	}
	if len(rows) == req.Limit {
		next = rows[len(rows)-1].Key
	}
	return rows, next, nil
}

func listRefusedRows(ctx context.Context, db driver.Reader, req inspect.ListNewJobs) (rows []inspect.NewJob, next string, err error) {
	after := headOfKey(deadletter.NewJobsPrefix)
	if req.After != "" {
		if _, isKey := schema.NumberOfNewJob(req.After); !isKey {
			return nil, "", errNewJobsCursor
		}
		after.Key = req.After
		after.ID = strings.Repeat("f", schema.LetterIDBytes) // so that the one letter of this key is not found again
	}
	found := table.Find(lettersAfter, after)
	found.Limit = req.Limit
	if err := db.Read(ctx, &found.Read); err != nil {
		return nil, "", err
	}
	heads := onlyOfNewJobs(found.Rows())
	if len(heads) == req.Limit {
		next = heads[len(heads)-1].Key
	}
	rows, err = readRefusedRows(ctx, db, heads)
	return rows, next, err
}

// readRefusedRows returns the rows that some letters were made of. It reads only their envelopes: that of a row is one part, which
// begins where the body ends. It leaves out a letter that was deleted meanwhile, or that Verify reports as damaged.
func readRefusedRows(ctx context.Context, db driver.Reader, heads []deadletter.Head) (rows []inspect.NewJob, _ error) {
	if len(heads) == 0 {
		return nil, nil
	}
	envelopes := table.Find(partAt)
	byKey := map[string]deadletter.Head{}
	for _, h := range heads {
		envelopes.Add(schema.LetterPartRow{Key: h.Key, Letter: h.ID, Start: h.BodySize})
		byKey[h.Key] = h
	}
	if err := db.Read(ctx, &envelopes.Read); err != nil {
		return nil, err
	}
	for part := range envelopes.Each {
		if content, damage := decodeContent(nil, part.Bytes); damage == nil {
			row := newJobOf(part.Key, schema.NewJobOfLetter(byKey[part.Key].Origin, content))
			row.IsRefused = true
			rows = append(rows, row)
		}
	}
	return rows, nil
}

// ReadNewJobs implements [inspect.NewJobs].
func ReadNewJobs(ctx context.Context, db driver.Reader, keys []string) (map[string]inspect.NewJob, error) {
	pending, err := readPendingRows(ctx, db, newJobByNumber, keys)
	if err != nil {
		return nil, err
	}
	heads, err := readLettersOfKeys(ctx, db, keys)
	if err != nil {
		return nil, err
	}
	refused, err := readRefusedRows(ctx, db, onlyOfNewJobs(heads))
	byKey := map[string]inspect.NewJob{}
	for _, row := range pending {
		byKey[row.Key()] = newJobOf(row.Key(), row)
	}
	for _, row := range refused {
		byKey[row.Key] = row
	}
	return byKey, err
}

// readPendingRows ignores the keys of other records. It compares whole keys, because a letter from an import can have the number of
// another row.
func readPendingRows(ctx context.Context, db driver.Reader, q *table.Query[schema.NewJobRow], keys []string) ([]schema.NewJobRow, error) {
	found := newLookUps(q, func(number int64) schema.NewJobRow { return schema.NewJobRow{Number: number} })
	for _, key := range keys {
		if number, isKey := schema.NumberOfNewJob(key); isKey {
			found.add(number)
		}
	}
	if len(found.isAsked) == 0 {
		return nil, nil
	}
	if err := db.Read(ctx, &found.found.Read); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(found.found.Rows(), func(row schema.NewJobRow) bool { return !slices.Contains(keys, row.Key()) }), nil
}

// A deletion from new_jobs locks the pending row before it looks for the dead letter. So it waits for a worker that is
// taking the row, and then finds what that worker has left: the letter, or nothing because the job exists.

const newJobsDeletedAtOnce = 100

var lockNewJob = table.With(newJobByNumber, table.Locked)

// DeleteNewJobs implements [inspect.NewJobs].
func DeleteNewJobs(ctx context.Context, l *Ledger, keys []string) error {
	for some := range slices.Chunk(keys, newJobsDeletedAtOnce) {
		err := letters{l}.change(ctx, some[0], func(ctx context.Context, tx driver.Tx) error { return deleteNewJobs(ctx, tx, some) })
		if err != nil {
			return err
		}
	}
	return nil
}

// A Change runs body in a transaction.
type Change func(ctx context.Context, body func(ctx context.Context, tx driver.Tx) error) error

// DropNewJobs deletes the rows of a queue in either state. Drop the queue afterwards, because some can have become jobs meanwhile.
func DropNewJobs(ctx context.Context, db driver.Reader, scope countersign.Scope, change Change) error {
	for _, isRefused := range []bool{false, true} {
		for req := (inspect.ListNewJobs{Refused: isRefused, Limit: table.PageRows}); ; {
			rows, next, err := ListNewJobs(ctx, db, req)
			if err != nil {
				return err
			}
			for some := range slices.Chunk(keysIn(scope, rows), newJobsDeletedAtOnce) {
				if err := change(ctx, func(ctx context.Context, tx driver.Tx) error { return deleteNewJobs(ctx, tx, some) }); err != nil {
					return err
				}
			}
			if next == "" {
				break
			}
			req.After = next
		}
	}
	return nil
}

func keysIn(scope countersign.Scope, rows []inspect.NewJob) (keys []string) {
	for _, row := range rows {
		if row.Scope == scope {
			keys = append(keys, row.Key)
		}
	}
	return keys
}

func deleteNewJobs(ctx context.Context, tx driver.Tx, keys []string) error {
	if _, err := deletePendingRows(ctx, tx, keys); err != nil {
		return err
	}
	heads := newLookUps(lockLettersOfKey, headOfKey)
	for _, key := range keys {
		heads.add(key)
	}
	if err := tx.Read(ctx, &heads.found.Read); err != nil {
		return err
	}
	return deleteLetters(ctx, tx, heads.found.Rows())
}

// deletePendingRows returns how many of the keys had a pending row.
func deletePendingRows(ctx context.Context, tx driver.Tx, keys []string) (int, error) {
	rows, err := readPendingRows(ctx, tx, lockNewJob, keys)
	if err != nil || len(rows) == 0 {
		return 0, err
	}
	return len(rows), tx.Write(ctx, table.Delete(schema.NewJobTable, rows...).Write)
}

// A Replay is a refused row that an operator wants recorded. It needs no mark, because the store itself does the work.
type Replay struct {
	head deadletter.Head
	row  schema.NewJobRow
	by   deadletter.Operator
}

// BeginReplay reads the letter of a row. It returns nil if there is none.
func BeginReplay(ctx context.Context, l *Ledger, key string, by deadletter.Operator) (*Replay, error) {
	if err := cmp.Or(countersign.CheckIdentity("key", key), checkOperator(by), guarded.CheckDryRun(guarded.FlagIf(by.IsDryRun), l.handle.Joined)); err != nil {
		return nil, err
	}
	heads, err := readLettersOfKeys(ctx, l.db, []string{key})
	if err != nil || len(heads) == 0 {
		return nil, err
	}
	head := heads[0]
	content, found, err := letters{l}.ReadLetter(ctx, head)
	if err != nil || !found {
		return nil, err
	}
	return &Replay{head: head, row: schema.NewJobOfLetter(head.Origin, content), by: by}, nil
}

// Row returns the row that the letter was made of.
func (r *Replay) Row() schema.NewJobRow { return r.row }

// Lock locks the letter, and reports whether it is still there.
func (r *Replay) Lock(ctx context.Context, tx driver.Tx) (found bool, err error) {
	held := table.Find(lockLetter, r.head)
	err = tx.Read(ctx, &held.Read)
	return held.Found.Len() > 0, err
}

// Delete deletes the locked letter, and records the operator's act.
func (r *Replay) Delete(ctx context.Context, tx driver.Tx) error {
	if err := deleteLetters(ctx, tx, []deadletter.Head{r.head}); err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	return tx.Write(ctx, acts.Record(now, r.by.Name, r.by.Reason, "replay", countersign.NewSubject(countersign.DeliverySubject, r.head.Key)))
}
