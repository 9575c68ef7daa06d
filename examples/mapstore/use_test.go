package mapstore_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/examples/mapstore"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
)

type deposit struct{ Cents int }

var account = durable.Machine[int, deposit, deposit]{
	Version: 1,
	Apply:   func(balance int, d deposit) int { return balance + d.Cents },
	Decide: func(_ int, d deposit) (durable.Decision[deposit], error) {
		return durable.Decision[deposit]{Events: []deposit{d}}, nil
	},
}

func TestHostTakesEachMessageOnce(t *testing.T) {
	db := &mapstore.Database{}
	for range 2 { // as after a restart
		host := durable.NewHost(db.Open(nil), account, &durable.HostOptions{Create: true})
		_, err := host.Handle(t.Context(), durable.Grant{Owner: "ann"}, durable.Inbox{ID: "message-1"}, deposit{Cents: 100})
		require.NoError(t, err)
		balance, _, err := host.State(t.Context(), "ann")
		require.NoError(t, err)
		assert.Equal(t, 100, balance)
	}
}

func TestWorkerFindsTheReceiptOfAnEarlierAttempt(t *testing.T) {
	db := (&mapstore.Database{}).Open(nil)
	charge := occurrence.Define[deposit]("charge", occurrence.JobOptions{Backoff: func(int) time.Duration { return time.Millisecond }})
	_, err := charge.Record(t.Context(), db, deposit{Cents: 100}, &occurrence.RecordOptions{ID: "order-1"})
	require.NoError(t, err)

	proposals := 0
	var last receipt.Result
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	charge.Handle(worker, func(ctx context.Context, _ deposit, job occurrence.Claimed) (err error) {
		last, err = receipt.GetOrPropose(ctx, db, job.OwnEffect("charge"), func(context.Context) (receipt.Proposal, error) {
			proposals++
			return receipt.Proposal{Response: []byte(`"charged"`)}, nil
		})
		if err == nil && job.Attempt == 1 {
			return errors.New("the attempt fails after its effect")
		}
		stop()
		return err
	})
	require.ErrorIs(t, worker.Run(ctx), context.Canceled)

	assert.Equal(t, 1, proposals)
	assert.True(t, last.AlreadyRecorded)
	job, err := charge.Ref("order-1").Read(t.Context(), db)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Completed, job.State)
	assert.Len(t, job.Receipts, 1)
}

func TestWorkerEndsIfItsJobsNeedAMissingFeature(t *testing.T) {
	db := (&mapstore.Database{}).Open(nil)
	provider := occurrence.NewLimit("provider", occurrence.LimitOptions{Concurrency: 5})
	charge := occurrence.Define[deposit]("charge", occurrence.JobOptions{Limits: []*occurrence.Limit{provider}})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	charge.Handle(worker, func(context.Context, deposit, occurrence.Claimed) error { return nil })
	var unsupported *store.UnsupportedError
	require.ErrorAs(t, worker.Run(t.Context()), &unsupported)
	assert.Contains(t, unsupported.Error(), "named limits")
}

func TestFlowsAreRefused(t *testing.T) {
	db := (&mapstore.Database{}).Open(nil)
	checkout := flow.Define[int, int]("checkout", flow.Options{})
	_, err := checkout.Start(t.Context(), db, 1, nil)
	require.ErrorIs(t, err, errors.ErrUnsupported)
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	checkout.Handle(worker, func(*flow.Run, int) (int, error) { return 0, nil })
	assert.ErrorIs(t, worker.Run(t.Context()), errors.ErrUnsupported)
}
