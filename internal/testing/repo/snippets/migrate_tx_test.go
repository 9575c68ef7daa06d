package snippets_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const reportsTable = "CREATE TABLE reports (id TEXT, url TEXT)"

var BuildReport = occurrence.Define[string]("build-report", occurrence.JobOptions{})

type reportRenderer func(ctx context.Context, id string) (url string, err error)

func handleReports(worker *occurrence.Worker, db once.Database[*sqlite.Tx], render reportRenderer) {
	BuildReport.Handle(worker, func(ctx context.Context, id string, job occurrence.Claimed) error {
		url, err := render(ctx, id) // slow, and safe to repeat
		if err != nil {
			return err
		}
		return db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
			if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO reports VALUES (?, ?)", id, url); err != nil {
				return err
			}
			return job.Complete(ctx, tx)
		})
	})
}

func TestMigrateCompleteInALateTransaction(t *testing.T) {
	test := sqlitetest.New(t)
	db := test.Open()
	_, err := db.DB().ExecContext(t.Context(), reportsTable)
	require.NoError(t, err)
	worker := newWorker(db)
	render := func(ctx context.Context, id string) (string, error) {
		switch id {
		case "cancelled":
			require.NoError(t, BuildReport.Ref(id).Cancel(context.WithoutCancel(ctx), db, ""))
		case "lost reply":
			test.FailCommits(countersigntest.LostReply)
		}
		return "/reports/" + id, nil
	}
	handleReports(worker, db, render)

	for id, wantRows := range map[string]int{"plain": 1, "lost reply": 1, "cancelled": 0} {
		_, err := BuildReport.Record(t.Context(), db, id, &occurrence.RecordOptions{ID: id})
		require.NoError(t, err)
		assert.Len(t, countersigntest.Work(t, worker).Done, wantRows, id)
		var rows int
		require.NoError(t, db.DB().QueryRowContext(t.Context(), "SELECT count(*) FROM reports WHERE id = ?", id).Scan(&rows))
		assert.Equal(t, wantRows, rows, id)
	}
}

// The two transactions stand for parallel tests. The first is still open while the second enqueues its job.
func TestMigrateTestsThatRollBack(t *testing.T) {
	ctx := t.Context()
	test := postgrestest.New(t, "")
	db := test.Open()
	err := occurrence.Configure(ctx, db, occurrence.ConfigureTrigger{Trigger: SendInvoice.Trigger()})
	require.NoError(t, err)

	for i := range 2 {
		test.Advance(time.Second) // as the real clock would; jobs of the same instant compete for one number
		own, err := db.Pool().Begin(ctx)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, own.Rollback(context.Background())) })
		tx := db.Tx(own)
		_, err = SendInvoice.Record(ctx, tx, Invoice{}, nil)
		require.NoError(t, err)
		countersigntest.Jobs[Invoice](t, tx, SendInvoice.Trigger(), 1)
		if i == 1 { // a claim holds its locks until the rollback, so it comes last
			worker := newWorker(tx)
			SendInvoice.Handle(worker, func(context.Context, Invoice, occurrence.Claimed) error { return nil })
			assert.Len(t, countersigntest.Work(t, worker).Done, 1)
		}
	}
	countersigntest.Jobs[Invoice](t, db, SendInvoice.Trigger(), 0)
}
