package snippets_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/internal/testing/harness/recipe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const batchTable = "CREATE TABLE batch_items (id TEXT PRIMARY KEY, recipient TEXT)"

type Batch struct {
	Recipient string
	Items     []string
}

var (
	CloseBatch = occurrence.Define[string]("close-batch", occurrence.JobOptions{})
	SendBatch  = occurrence.Define[Batch]("send-batch", occurrence.JobOptions{})
)

// Call closeSoon in the transaction that inserts a row into batch_items.
func closeSoon(ctx context.Context, tx *sqlite.Tx, recipient string) error {
	_, err := CloseBatch.Record(ctx, tx, recipient, &occurrence.RecordOptions{
		UniqueKey: recipient, DataSubject: recipient, Delay: time.Minute,
	})
	return err
}

// closeBatch is the handler of CloseBatch, for occurrence.HandleTx.
func closeBatch(ctx context.Context, tx *sqlite.Tx, recipient string, _ occurrence.Claimed) error {
	items, err := queryStrings(ctx, tx, `DELETE FROM batch_items WHERE id IN
		(SELECT id FROM batch_items WHERE recipient = ? ORDER BY id LIMIT 100) RETURNING id`, recipient)
	if err != nil || len(items) == 0 {
		return err
	}
	if _, err := SendBatch.Record(ctx, tx, Batch{Recipient: recipient, Items: items}, nil); err != nil {
		return err
	}
	return closeSoon(ctx, tx, recipient) // more items can be waiting
}

func queryStrings(ctx context.Context, tx *sqlite.Tx, query string, args ...any) (values []string, _ error) {
	rows, err := tx.SQL.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var value string
		if err := rows.Scan(&value); err != nil {
			return nil, err
		}
		values = append(values, value)
	}
	return values, rows.Err()
}

func addBatchItems(recipient string, items ...string) func(context.Context, *sqlite.Tx) error {
	return func(ctx context.Context, tx *sqlite.Tx) error {
		for _, item := range items {
			if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO batch_items VALUES (?, ?)", item, recipient); err != nil {
				return err
			}
		}
		return closeSoon(ctx, tx, recipient)
	}
}

// The provider sends each mail, loses its first reply, and ignores a repeated key. An item arrives before a retry.
func TestBatchesLoseNoItemThatArrivesBeforeARetry(t *testing.T) {
	test := sqlitetest.New(t)
	db := test.Open()
	_, err := db.DB().ExecContext(t.Context(), batchTable)
	require.NoError(t, err)
	var added, mailed []string
	add := func(count int) {
		first := len(added)
		for range count {
			added = append(added, fmt.Sprint("item-", len(added)))
		}
		require.NoError(t, db.InTx(t.Context(), addBatchItems("ann", added[first:]...)))
	}
	worker := newWorker(db)
	occurrence.HandleTx(CloseBatch, worker, db, closeBatch)
	isKnown := map[string]bool{}
	SendBatch.Handle(worker, func(_ context.Context, batch Batch, job occurrence.Claimed) error {
		if isKnown[job.GlobalID] {
			return nil
		}
		isKnown[job.GlobalID] = true
		mailed = append(mailed, batch.Items...)
		assert.LessOrEqual(t, len(batch.Items), 100)
		return errors.New("the reply is lost")
	})

	add(250)
	for round := range 6 {
		test.Advance(time.Minute)
		countersigntest.Work(t, worker)
		if round == 0 {
			add(1)
		}
	}
	assert.ElementsMatch(t, added, mailed)
	assert.Len(t, isKnown, 3)
	test.Advance(time.Hour)
	assert.Empty(t, countersigntest.Work(t, worker).Done, "the empty batch has ended the series")
}

func TestRecipeBatches(t *testing.T) {
	r := recipe.Recipe{
		Tables: batchTable,
		Deploy: func(p *recipe.Process) error {
			occurrence.HandleTx(CloseBatch, p.Service.Worker, p.DB, closeBatch)
			SendBatch.Handle(p.Service.Worker, func(_ context.Context, batch Batch, job occurrence.Claimed) error {
				for _, item := range batch.Items {
					p.Books.AddOnce(batch.Recipient+" gets "+item, job.GlobalID+item)
				}
				return nil
			})
			return nil
		},
		Steps: []recipe.Step{
			recipe.At(0, handledOnce("1", addBatchItems("ann", "a")), handledOnce("2", addBatchItems("ann", "b"))),
			recipe.At(3 * time.Hour),
			recipe.At(6 * time.Hour),
		},
		Want: []string{"ann gets a", "ann gets b"},
	}
	r.Expect(t, recipe.Failures)
	r.Expect(t, recipe.Retention)
	r.Expect(t, recipe.PostgresRace)
	r.Expect(t, recipe.Restores, "extra: ann gets a", "extra: ann gets b") // the guide names this limit
}
