package snippets_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

type ReportArgs struct{ Region string }

var Report = occurrence.Define[ReportArgs]("daily-report", occurrence.JobOptions{})

func TestScheduleRunsAJob(t *testing.T) {
	ctx := t.Context()
	test := countersigntest.Memory(t)
	test.Set(time.Date(2127, 1, 6, 6, 0, 0, 0, time.UTC))
	db := test.Open()
	service := app.New(db, app.Options{})
	var reports []string
	sendReport := func(_ context.Context, region string, until time.Time) error {
		reports = append(reports, region+" "+until.Format(time.DateTime))
		return nil
	}

	Report.Handle(service.Worker, func(ctx context.Context, args ReportArgs, job occurrence.Claimed) error {
		return sendReport(ctx, args.Region, job.ScheduledAt())
	})
	err := Report.Schedule(ctx, db, "CRON_TZ=Europe/Berlin 0 8 * * MON-FRI", ReportArgs{Region: "north"})
	require.NoError(t, err)

	test.Advance(3 * time.Hour)
	countersigntest.Work(t, service.Worker)
	require.Equal(t, []string{"north 2127-01-06 07:00:00"}, reports)
}

var (
	monthly = occurrence.Define[struct{}]("monthly", occurrence.JobOptions{})
	billing = flow.Define[time.Time, bool]("billing", flow.Options{Strict: true})
)

func startBillingAtEachTick(service *app.Service, db once.Database[*sqlite.Tx]) {
	occurrence.HandleTx(monthly, service.Worker, db, func(ctx context.Context, tx *sqlite.Tx, _ struct{}, job occurrence.Claimed) error {
		_, err := billing.Start(ctx, tx, job.ScheduledAt(), &occurrence.RecordOptions{ID: job.ID})
		return err
	})
}
