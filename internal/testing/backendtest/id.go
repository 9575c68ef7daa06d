package backendtest

import (
	"context"
	"log/slog"
	"sync"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// MakeID lets a store without effects write its id. Otherwise its first job or effect does so in a commit of its own,
// which would meet a test's fault or count.
func MakeID(t testing.TB, s relay.Store) {
	t.Helper()
	claimed, err := s.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "first", Owners: 1})
	require.NoError(t, err)
	require.Empty(t, claimed)
}

// EmptiedTables does what a user's suite does that empties the library's tables between its tests, and keeps its store
// open. open returns another store on the same database.
func EmptiedTables(t *testing.T, open func(t *testing.T) store.Backend, empty func(t *testing.T)) {
	for name, run := range map[string]func(t *testing.T, enqueuer, runner store.Backend, id string) (key string){
		"worker": runJob, "relay": claimMessage,
	} {
		t.Run(name, func(t *testing.T) {
			db := open(t)
			empty(t)
			key := run(t, db, db, "first")
			for range 2 {
				empty(t)
				assert.Equal(t, key, run(t, db, db, "first"), "the process writes its own id")
			}
			run(t, open(t), open(t), "second")

			empty(t)
			run(t, open(t), db, "third") // the new store makes another id
			run(t, db, open(t), "fourth")
		})
	}
}

// runJob runs a worker until it has completed a new job, and returns the job's idempotency key.
func runJob(t *testing.T, enqueuer, runner store.Backend, id string) (key string) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	mail := occurrence.Define[int]("mail", occurrence.JobOptions{})
	worker := occurrence.NewWorker(runner, countersign.Scope{}, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	keys := make(chan string, 1)
	mail.Handle(worker, func(_ context.Context, _ int, job occurrence.Claimed) error {
		keys <- job.GlobalID
		return nil
	})
	running.Go(func() { _ = worker.Run(ctx) })
	_, err := mail.Record(ctx, enqueuer, 1, &occurrence.RecordOptions{ID: id})
	require.NoError(t, err)
	Await(t, "the job "+id, func() bool { return len(keys) > 0 })
	return <-keys
}

// claimMessage leases a new outbox message, and returns its idempotency key.
func claimMessage(t *testing.T, enqueuer, runner store.Backend, id string) (key string) {
	require.NoError(t, relay.Send(t.Context(), enqueuer, relay.Message{Kind: "placed", Key: id, ID: id}))
	claimed, err := runner.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "relay"})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	return claimed[0].Publications[0].ID
}
