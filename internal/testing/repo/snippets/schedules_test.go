package snippets_test

import (
	"context"
	"log"
	"strings"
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

	Report.Handle(service.Worker, func(_ context.Context, args ReportArgs, job occurrence.Claimed) error {
		log.Println("report for", args.Region, "until", job.ScheduledAt())
		return nil
	})
	err := Report.Schedule(ctx, db, "CRON_TZ=Europe/Berlin 0 8 * * MON-FRI", ReportArgs{Region: "north"})
	require.NoError(t, err)

	test.Advance(3 * time.Hour)
	logged := logOf(func() { countersigntest.Work(t, service.Worker) })
	require.Contains(t, logged, "report for north until 2127-01-06 07:00:00 +0000 UTC")
	require.Equal(t, 1, strings.Count(logged, "report for"))
}

var (
	monthly = occurrence.Define[struct{}]("monthly", occurrence.JobOptions{})
	billing = flow.Define[time.Time, bool]("billing", flow.Options{})
)

func startBillingAtEachTick(service *app.Service, db once.Database[*sqlite.Tx]) {
	occurrence.HandleTx(monthly, service.Worker, db, func(ctx context.Context, tx *sqlite.Tx, _ struct{}, job occurrence.Claimed) error {
		_, err := billing.Start(ctx, tx, job.ScheduledAt(), &occurrence.RecordOptions{ID: job.ID})
		return err
	})
}
