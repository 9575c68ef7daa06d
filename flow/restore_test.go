package flow_test

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A naiveBank carries out every request, also a repeated one. Its books are not in the database.
type naiveBank struct {
	requests map[string]int // by key
	isDown   bool           // for look-ups
}

func (b *naiveBank) call(_ context.Context, key string) (string, error) {
	b.requests[key]++
	return key, nil
}

func (b *naiveBank) find(_ context.Context, key string) (string, bool, error) {
	if b.isDown {
		return "", false, errors.New("status 503")
	}
	return key, b.requests[key] > 0, nil
}

// withBackup returns a new store. backUp copies it, and returns the function that opens the copy.
func withBackup(t *testing.T) (db *sqlite.Store, backUp func() (restore func() *sqlite.Store)) {
	open := func(path string) *sqlite.Store {
		db, err := sqlite.Open(t.Context(), path, nil)
		require.NoError(t, err)
		t.Cleanup(func() { _ = db.Close() })
		return db
	}
	db = open(sqlitetemplate.NewFile(t))
	return db, func() func() *sqlite.Store {
		backup := filepath.Join(t.TempDir(), "backup.db")
		_, err := db.DB().ExecContext(t.Context(), "VACUUM INTO ?", backup)
		require.NoError(t, err)
		return func() *sqlite.Store {
			require.NoError(t, db.Close())
			return open(backup)
		}
	}
}

// This follows "After a restore" in docs/run/restore.md. One order was waiting at the backup, and one has come
// afterwards.
func TestRunbookOfARestoreChargesAndRefundsOnce(t *testing.T) {
	bank := &naiveBank{requests: map[string]int{}}
	checkout := flow.Define[string, string]("checkout", flow.Options{Strict: true, Attempts: 1})
	work := func(db *sqlite.Store, isAfterRestore bool) {
		options := occurrence.WorkerOptions{AfterRestore: isAfterRestore, Logger: slog.New(slog.DiscardHandler)}
		worker := occurrence.NewWorker(db, countersign.DefaultScope(), options)
		checkout.Handle(worker, func(f *flow.Run, order string) (string, error) {
			refund := flow.Undo(func(ctx context.Context, key, _ string) error {
				_, err := bank.call(ctx, key)
				return err
			}, func(ctx context.Context, key string) (bool, error) {
				_, found, err := bank.find(ctx, key)
				return found, err
			})
			charge, err := flow.Call(f, "charge", bank.call, bank.find, refund, flow.LookUpLag(day))
			if err == nil && order == "sold out" {
				err = flow.NewError("sold out")
			}
			return charge, err
		})
		countersigntest.Work(t, worker)
	}
	place := func(db *sqlite.Store, order string) flow.Ref[string] {
		ref, err := checkout.Start(t.Context(), db, order, &occurrence.RecordOptions{ID: order})
		require.NoError(t, err)
		return ref
	}
	db, backUp := withBackup(t)
	waiting := place(db, "waiting")
	restore := backUp()
	place(db, "sold out")
	work(db, false)
	require.Len(t, bank.requests, 3)

	db = restore()
	orders := []string{"waiting", "sold out", "new"}
	for _, order := range orders {
		place(db, order)
	}
	failingSince := map[string]time.Time{}
	for _, bank.isDown = range []bool{true, true, false} { // more failures than a step has attempts
		work(db, true)
		if !bank.isDown {
			break
		}
		require.Len(t, bank.requests, 3)
		for _, order := range orders {
			id := occurrence.ID(countersign.DefaultScope(), checkout.Trigger(), order)
			job, err := db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{ID: id})
			require.NoError(t, err)
			require.Zero(t, job.HeldSince)
			require.NotZero(t, job.FailingSince)
			failingSince[order] = cmp.Or(failingSince[order], job.FailingSince)
			require.Equal(t, failingSince[order], job.FailingSince, "alerts count from the first failure")
			_, err = db.WakeOccurrence(t.Context(), occurrence.WakeOccurrence{ID: id, Operator: "ann"})
			require.NoError(t, err)
		}
	}
	assert.Len(t, bank.requests, 4)
	for key, requests := range bank.requests {
		assert.Equal(t, 1, requests, key)
	}
	charge, _, err := waiting.Result(t.Context(), db)
	require.NoError(t, err)
	assert.Contains(t, bank.requests, charge)
}

// The runbook says which keys survive a restore. A message is handled after the backup, and again on the restored database.
func TestOnlyYourOwnIDsKeepTheirKeysAcrossARestore(t *testing.T) {
	for id, distinctKeys := range map[string]int{"order-1": 2, "": 4} {
		keys := map[string]bool{}
		invoice := occurrence.Define[int]("invoice", occurrence.JobOptions{})
		handle := func(db *sqlite.Store) {
			_, err := once.Do(t.Context(), db, once.Message{Handler: "place", ID: "1"}, func(ctx context.Context, tx *sqlite.Tx) (int, error) {
				_, err := invoice.Record(ctx, tx, 1, &occurrence.RecordOptions{ID: id})
				return 0, errors.Join(err, relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: "ann", ID: id}))
			})
			require.NoError(t, err)
			worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
			invoice.Handle(worker, func(_ context.Context, _ int, job occurrence.Claimed) error {
				keys[job.GlobalID] = true
				return nil
			})
			countersigntest.Work(t, worker)
			claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 1})
			require.NoError(t, err)
			keys[claimed[0].Publications[0].ID] = true
		}
		db, backUp := withBackup(t)
		_, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 1}) // makes the store's id before the backup
		require.NoError(t, err)
		restore := backUp()
		handle(db)
		handle(restore())
		assert.Len(t, keys, distinctKeys, "with the id %q", id)
	}
}
