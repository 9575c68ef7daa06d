package snippets_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func newWorker(db occurrence.Queue) *occurrence.Worker {
	return occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
}

var RefreshPrices = occurrence.Define[struct{}]("refresh-prices", occurrence.JobOptions{Concurrency: 1})

func TestMigrateRunAtStart(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	start := func() error {
		if err := RefreshPrices.Schedule(ctx, db, "@hourly", struct{}{}); err != nil {
			return err
		}
		_, err := RefreshPrices.Record(ctx, db, struct{}{}, &occurrence.RecordOptions{UniqueKey: "start"})
		return err
	}
	worker := newWorker(db)
	RefreshPrices.Handle(worker, func(context.Context, struct{}, occurrence.Claimed) error { return nil })
	for range 2 { // deployments
		for range 3 { // processes
			require.NoError(t, start())
		}
		assert.Len(t, countersigntest.Work(t, worker).Done, 1)
	}
}

func TestMigrateUniqueWithinAPeriod(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	worker := newWorker(db)
	Reindex.Handle(worker, func(context.Context, string, occurrence.Claimed) error { return nil })
	const userID = "user-7"
	runsAt := func(now time.Time) int {
		hour := now.UTC().Truncate(time.Hour).Format(time.RFC3339)
		_, err := Reindex.Record(ctx, db, userID, &occurrence.RecordOptions{ID: userID + "/" + hour})
		require.NoError(t, err)
		return len(countersigntest.Work(t, worker).Done)
	}
	noon := time.Date(2127, 1, 6, 12, 0, 0, 0, time.UTC)
	assert.Equal(t, 1, runsAt(noon))
	assert.Equal(t, 0, runsAt(noon.Add(59*time.Minute).In(time.FixedZone("India", 19_800))))
	assert.Equal(t, 1, runsAt(noon.Add(time.Hour)))
}

func TestMigrateExpiry(t *testing.T) {
	type LoginCode struct{ ExpiresAt time.Time }
	db := countersigntest.Memory(t).Open()
	worker := newWorker(db)
	mailer := &fakeMailer{stop: func() {}}
	SendCode := occurrence.Define[LoginCode]("send-code", occurrence.JobOptions{})
	SendCode.Handle(worker, func(ctx context.Context, code LoginCode, job occurrence.Claimed) error {
		if time.Now().After(code.ExpiresAt) {
			return occurrence.Discard(errors.New("the code has expired"))
		}
		return mailer.Send(ctx, job.GlobalID, code)
	})
	codes := []LoginCode{{time.Now().Add(-time.Hour)}, {time.Now().Add(time.Hour)}}
	recorded, err := SendCode.RecordAll(t.Context(), db, codes, nil)
	require.NoError(t, err)

	countersigntest.Work(t, worker)
	for i, want := range []occurrence.State{occurrence.Cancelled, occurrence.Completed} {
		job, err := SendCode.Ref(recorded[i].ID).Read(t.Context(), db)
		require.NoError(t, err)
		assert.Equal(t, want, job.State)
	}
}

func TestMigrateCopyOldJobs(t *testing.T) {
	ctx := t.Context()
	test := countersigntest.Memory(t)
	db := test.Open()
	oldJobs := []struct {
		ID      string
		Invoice Invoice
		DueAt   time.Time
	}{
		{"1", Invoice{Order: "order-41"}, test.Now().Add(-time.Hour)},
		{"2", Invoice{Order: "order-42"}, test.Now().Add(time.Hour)},
	}
	copyJobs := func() error {
		for _, old := range oldJobs {
			_, err := SendInvoice.Record(ctx, db, old.Invoice, &occurrence.RecordOptions{ID: "old/" + old.ID, At: old.DueAt})
			if err != nil {
				return err
			}
		}
		return nil
	}
	worker := newWorker(db)
	SendInvoice.Handle(worker, func(context.Context, Invoice, occurrence.Claimed) error { return nil })
	for _, due := range []string{"old/1", "old/2"} {
		require.NoError(t, copyJobs())
		done := countersigntest.Work(t, worker).Done
		require.Len(t, done, 1)
		assert.Equal(t, due, done[0].IdempotencyID)
		test.Advance(2 * time.Hour)
	}
}

type TopUpRequest struct {
	ID, Account string
	Cents       int
}

var TopUp = flow.Define[int, bool]("top-up", flow.Options{})

func startTopUp(ctx context.Context, tx occurrence.Recorder, request TopUpRequest) error {
	options := &occurrence.RecordOptions{ID: request.ID, UniqueKey: request.Account, UntilEnded: true}
	_, err := TopUp.Start(ctx, tx, request.Cents, options)
	return err
}

// startEveryTopUp is startTopUp for requests that must each run.
func startEveryTopUp(ctx context.Context, tx occurrence.Recorder, request TopUpRequest) error {
	options := &occurrence.RecordOptions{ID: request.ID, UniqueKey: request.Account, UntilEnded: true}
	ref, err := TopUp.Start(ctx, tx, request.Cents, options)
	if err == nil && ref.ID() != request.ID {
		return fmt.Errorf("the top-up %s has not ended yet", ref.ID())
	}
	return err
}

func TestMigrateEveryRequestRuns(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	worker := newWorker(db)
	var charged []int
	TopUp.Handle(worker, func(_ *flow.Run, cents int) (bool, error) {
		charged = append(charged, cents)
		return true, nil
	})
	ask := func(id string, cents int) error {
		return startEveryTopUp(t.Context(), db, TopUpRequest{ID: id, Account: "ann", Cents: cents})
	}

	require.NoError(t, ask("1", 500))
	require.NoError(t, ask("1", 500), "a repetition of the request that holds the key")
	require.ErrorContains(t, ask("2", 700), "the top-up 1 has not ended")
	countersigntest.Work(t, worker)
	require.NoError(t, ask("2", 700))
	require.NoError(t, ask("1", 500), "a repetition of a request that has ended")
	countersigntest.Work(t, worker)
	assert.Equal(t, []int{500, 700}, charged)
}

func TestMigrateJobKnowsThatAnotherHoldsItsKey(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	holdsKey := func(id string) bool {
		options := &occurrence.RecordOptions{ID: id, UniqueKey: "ann", UntilEnded: true}
		recorded, err := Reindex.Record(t.Context(), db, "ann", options)
		require.NoError(t, err)
		return recorded.ID == occurrence.ID(countersign.DefaultScope(), Reindex.Trigger(), id)
	}
	assert.True(t, holdsKey("1"))
	assert.True(t, holdsKey("1"))
	assert.False(t, holdsKey("2"))
}

func TestMigrateRestartAFlow(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	worker := newWorker(db)
	errNoAccess := flow.NewError("no-access")
	Import := flow.Define[string, bool]("import", flow.Options{})
	Import.Handle(worker, func(*flow.Run, string) (bool, error) { return false, errNoAccess })
	const account = "account-7"
	start := func() flow.Ref[bool] {
		ref, err := Import.Start(ctx, db, account, &occurrence.RecordOptions{UniqueKey: account, UntilEnded: true})
		require.NoError(t, err)
		return ref
	}

	first := start()
	assert.Equal(t, first.ID(), start().ID())
	countersigntest.Work(t, worker)
	_, _, err := first.Result(ctx, db)
	require.ErrorIs(t, err, errNoAccess)
	assert.NotEqual(t, first.ID(), start().ID())
}
