package sqlstore_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/examples/sqlstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

type deposit struct{ Cents int }

var account = durable.Machine[int, deposit, deposit]{
	Version: 1,
	Apply:   func(balance int, d deposit) int { return balance + d.Cents },
	Decide: func(_ int, d deposit) (durable.Decision[deposit], error) {
		return durable.Decision[deposit]{Events: []deposit{d}}, nil
	},
}

func open(t *testing.T, address string) *sqlstore.Store {
	db, err := sqlstore.Open(t.Context(), address, nil)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

func TestWorkerPaysIntoAnAccountOnce(t *testing.T) {
	t.Run("SQLite", func(t *testing.T) { payOnce(t, newFile(t)) })
	t.Run("Postgres", func(t *testing.T) { payOnce(t, onPostgres(t)(t)) })
}

// payOnce runs a job whose first attempt fails after it has asked a bank and has committed to an owner.
func payOnce(t *testing.T, address string) {
	db := open(t, address)
	pay := occurrence.Define[deposit]("pay", occurrence.JobOptions{Backoff: func(int) time.Duration { return time.Millisecond }})
	_, err := pay.Record(t.Context(), db, deposit{Cents: 100}, &occurrence.RecordOptions{ID: "order-1"})
	require.NoError(t, err)

	host := durable.NewHost(db, account, &durable.HostOptions{Create: true})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	charges := 0
	pay.Handle(worker, func(ctx context.Context, d deposit, job occurrence.Claimed) error {
		_, err := receipt.GetOrPropose(ctx, db, job.OwnEffect("charge"), func(context.Context) (receipt.Proposal, error) {
			charges++
			return receipt.Proposal{Response: []byte(`"charged"`)}, nil
		})
		if err == nil {
			_, err = host.Handle(ctx, durable.Grant{Owner: "ann"}, durable.Inbox{ID: job.ID}, d)
		}
		if err == nil && job.Attempt == 1 {
			return errors.New("the attempt fails after its effects")
		}
		stop()
		return err
	})
	require.ErrorIs(t, worker.Run(ctx), context.Canceled)
	assert.Equal(t, 1, charges)

	restarted := open(t, address)
	balance, _, err := durable.NewHost(restarted, account, nil).State(t.Context(), "ann")
	require.NoError(t, err)
	assert.Equal(t, 100, balance)
	job, err := pay.Ref("order-1").Read(t.Context(), restarted)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Completed, job.State)
	assert.Equal(t, 2, job.Attempt)
	assert.Len(t, job.Receipts, 1)
}

// A claim would fail if it loaded one of the damaged jobs.
func TestClaimLoadsOnlyTheJobsThatItCanTake(t *testing.T) {
	address := newFile(t)
	db := open(t, address)
	pay := occurrence.Define[deposit]("pay", occurrence.JobOptions{})
	for _, options := range []occurrence.RecordOptions{
		{ID: "not due", Delay: time.Hour},
		{ID: "first of its key", OrderKey: "ann"},
		{ID: "held up by its key", OrderKey: "ann"},
		{ID: "first without a key"},
		{ID: "beyond the claim's size"},
	} {
		_, err := pay.Record(t.Context(), db, deposit{}, &options)
		require.NoError(t, err)
	}
	id := func(name string) string { return occurrence.ID(countersign.DefaultScope(), "pay", name) }
	file, err := sql.Open("sqlite", address)
	require.NoError(t, err)
	defer file.Close()
	_, err = file.ExecContext(t.Context(), `UPDATE jobs SET item = 'damaged' WHERE id NOT IN ($1, $2)`,
		id("first of its key"), id("first without a key"))
	require.NoError(t, err)

	definitions := map[string]occurrence.Definition{"pay": {LiveLeases: 10}}
	claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "w", Max: 2, Definitions: definitions})
	require.NoError(t, err)
	assert.Len(t, claimed, 2)
}

func TestCancelNamesTheMissingInterface(t *testing.T) {
	pay := occurrence.Define[deposit]("pay", occurrence.JobOptions{})
	err := pay.Ref("order-1").Cancel(t.Context(), open(t, newFile(t)), "")
	assert.ErrorIs(t, err, errors.ErrUnsupported)
	assert.ErrorContains(t, err, "an adapter must implement occurrence.Operations")
}
