package snippets_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

func TestEachTickStartsAFlow(t *testing.T) {
	test := sqlitetest.New(t)
	db := test.Open()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	monthly := occurrence.Define[struct{}]("monthly", occurrence.JobOptions{})
	billing := flow.Define[time.Time, bool]("billing", flow.Options{})
	var billed []time.Time
	billing.Handle(worker, func(f *flow.Run, tick time.Time) (bool, error) {
		return flow.Step(f, "bill", func(context.Context, string) (bool, error) {
			billed = append(billed, tick)
			return true, nil
		})
	})
	occurrence.HandleTx(monthly, worker, db, func(ctx context.Context, tx *sqlite.Tx, _ struct{}, job occurrence.Claimed) error {
		_, err := billing.Start(ctx, tx, job.ScheduledAt(), nil)
		return err
	})
	require.NoError(t, monthly.Schedule(t.Context(), db, "@monthly", struct{}{}))

	year, month, _ := test.Now().UTC().Date()
	tick := time.Date(year, month+1, 1, 0, 0, 0, 0, time.UTC)
	test.Set(tick)
	countersigntest.Work(t, worker)
	countersigntest.Work(t, worker)
	require.Equal(t, []time.Time{tick}, billed)
}
