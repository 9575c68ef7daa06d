package conformance

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

// runBeyondTheSuite makes the calls that the suite can't be relied on to make, and adds them to all. Its flows need a worker with
// access to the database, and its workers abandon a claim only by chance.
func runBeyondTheSuite(t *testing.T, p protocol, all *tally) {
	db := memory.New()
	defer db.Close()
	var calls tally
	server, err := startServer(db, p, &calls)
	require.NoError(t, err)
	defer server.stop()
	options := p.options
	options.Token = tokenOf("suite")
	client := remote.NewClient(nil, server.URL, options)
	defer client.Close()

	steerFlow(t, db, client)
	abandonClaim(t, client, &calls)
	changeSchedule(t, db, server.URL, p)
	for method, n := range calls.counts() {
		all.add(method, n)
	}
}

// steerFlow signals a flow, reads the status that this causes, cancels it, and reads its state.
func steerFlow(t *testing.T, db *memory.Store, client *remote.Client) {
	ctx := t.Context()
	review := flow.Define[string, string]("review", flow.Options{})
	scored := flow.NewSignal[int]("scored")
	lastScore := flow.NewStatus[int]()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: quiet})
	review.Handle(worker, func(f *flow.Run, order string) (string, error) {
		score, err := scored.Await(f, "score", 0)
		lastScore.Set(f, score)
		if err != nil {
			return "", err
		}
		return review.Continue(f, order)
	})
	ref, err := review.Start(ctx, db, "order", nil)
	require.NoError(t, err)

	require.NoError(t, scored.Send(ctx, client, ref, 7))
	_, err = worker.RunDue(ctx)
	require.NoError(t, err)
	score, err := lastScore.Read(ctx, client, ref)
	require.NoError(t, err)
	require.Equal(t, 7, score)

	require.NoError(t, ref.Cancel(ctx, client, "withdrawn"))
	_, err = worker.RunDue(ctx)
	require.NoError(t, err)
	_, err = ref.Wait(ctx, client)
	require.ErrorIs(t, err, flow.ErrCancelled)
	state, _, err := ref.Read(ctx, client)
	require.NoError(t, err)
	require.Equal(t, flow.Cancelled, state)
}

// abandonClaim stops an idle worker while its claim waits, so that it asks for its leases. A stop between two claims is repeated.
func abandonClaim(t *testing.T, client *remote.Client, calls *tally) {
	payout := occurrence.Define[string]("payout", occurrence.JobOptions{})
	for tries := 0; tries < 20 && calls.counts()["ListLeases"] == 0; tries++ {
		worker := occurrence.NewWorker(client, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: quiet})
		payout.Handle(worker, func(context.Context, string, occurrence.Claimed) error { return nil })
		before := calls.counts()["ClaimOccurrences"]
		ctx, stop := context.WithCancel(t.Context())
		stopped := make(chan error, 1)
		go func() { stopped <- worker.Run(ctx) }()
		require.Eventually(t, func() bool { return calls.counts()["ClaimOccurrences"] > before }, time.Minute, 20*time.Millisecond)
		stop()
		require.ErrorIs(t, <-stopped, context.Canceled)
	}
}
