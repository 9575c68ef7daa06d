package cost_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A liveCase is a request on an ordinary day: it comes alone, and the runners that follow it up are waiting.
type liveCase struct {
	name string
	// start starts the runners. The request that it returns waits until all work that follows from it is stored.
	start func(b liveBench) (request func())
	// trips bounds the round trips of a request on each backend. The users' functions send nothing.
	trips map[string]int
}

var liveCases = []liveCase{
	{"one NewTx", projecting(1, newTx), map[string]int{"postgres": 10, "mongo": 17}},
	{"five NewTx", projecting(5, newTx), map[string]int{"postgres": 26, "mongo": 39}},
	{"five NewTxPages", projecting(5, newTxPages), map[string]int{"postgres": 26, "mongo": 40}},
	{"five New", projecting(5, newEntities), map[string]int{"postgres": 31, "mongo": 44}},
	{"observer", observing, map[string]int{"postgres": 6, "mongo": 9}},
	{"job", working, map[string]int{"postgres": 10, "mongo": 14}},
	{"outbox message", relaying, map[string]int{"postgres": 12, "mongo": 16}},
}

// Runners also poll, and share their round trips only if they ask at the same time. So a round can cost more than the
// bound, and the cheapest round counts. A round has several requests, because a runner's last look can come late.
func TestRequestThatComesAloneTakesFewRoundTrips(t *testing.T) {
	tier.Slow(t)
	const rounds, requests = 1000, 3
	onBothServers(t, func(t *testing.T, newDeployment func(*testing.T) deployment) {
		for _, c := range liveCases {
			t.Run(c.name, func(t *testing.T) {
				d := newDeployment(t)
				b := liveBench{batchBench{T: t, process: d.Open(), deployment: d}, d.Open()}
				request := c.start(b)
				bound := requests * c.trips[d.backend]
				fewest := fewestTrips(rounds, bound, func() int {
					return b.tripsOf(func() {
						for range requests {
							request()
						}
					})
				})
				t.Logf("%.1f round trips", float64(fewest)/requests)
				assert.LessOrEqual(t, fewest, bound)
			})
		}
	})
}

// A liveBench has a second process that watches the progress, so that its polls are not counted.
type liveBench struct {
	batchBench
	watcher *process
}

// keepRunning runs a runner until the test ends.
func (b liveBench) keepRunning(run func(context.Context) error) {
	var running sync.WaitGroup
	running.Go(func() { _ = run(b.Context()) })
	b.Cleanup(running.Wait)
}

// until polls a condition, with no limit but that of the test.
func (b liveBench) until(isMet func() (bool, error)) {
	check := func(time.Duration) (bool, error) { return isMet() }
	require.NoError(b, new(runner.Wait).Until(b.Context(), runner.Condition{Check: check, MaxPause: time.Millisecond}))
}

// awaitCursor only reads, unlike WaitCaughtUp, which would number the feed for the counted process.
func (b liveBench) awaitCursor(key eventlog.ObserverKey, next uint64) {
	b.until(func() (bool, error) {
		state, err := b.watcher.ReadObserver(b.Context(), key)
		if _, isNew := errors.AsType[*eventlog.UnknownObserverError](err); isNew {
			return false, nil
		}
		return state.Next >= next, err
	})
}

// inHandler makes a request in the transaction of a message.
func (b liveBench) inHandler(body func(ctx context.Context, tx store.Tx) error) {
	message := once.Message{Handler: "h", ID: rand.Text(), PublishedNow: true}
	handle := func(ctx context.Context, tx store.Tx) (bool, error) { return true, body(ctx, tx) }
	require.NoError(b, errorOf(once.Do(b.Context(), b.Database, message, handle)))
}

func newTx(db *store.Database, name string) *projection.Projection {
	apply := func(context.Context, store.Tx, string, []durable.Record) error { return nil }
	return projection.NewTx(db, name, apply, projection.Options{})
}

func newTxPages(db *store.Database, name string) *projection.Projection {
	apply := func(context.Context, store.Tx, []projection.News) error { return nil }
	return projection.NewTxPages(db, name, apply, projection.Options{})
}

func newEntities(db *store.Database, name string) *projection.Projection {
	noFact := func(string, durable.Record) (*proof.Fact, error) { return nil, nil }
	return projection.New(db, name, noFact, projection.Options{})
}

func projecting(n int, construct func(*store.Database, string) *projection.Projection) func(liveBench) func() {
	return func(b liveBench) func() {
		for i := range n {
			b.keepRunning(construct(b.Database, fmt.Sprint(i)).Run)
		}
		host := newAccounts(b.process)
		var commands uint64
		return func() {
			require.NoError(b, deposit(b.Context(), host))
			commands++
			for i := range n {
				b.awaitCursor(projection.Key(fmt.Sprint(i)), commands)
			}
		}
	}
}

func observing(b liveBench) func() {
	registerEventType(b.T, b.process)
	key := eventlog.ObserverKey{Sequence: eventlog.Log(shop), Name: "rows"}
	handle := func(context.Context, store.Tx, eventlog.Delivery) error { return nil }
	options := eventlog.ObserverOptions{Name: key.Name, Sequence: key.Sequence}
	observer, err := eventlog.NewTxObserver(b.Database, handle, options)
	require.NoError(b, err)
	b.keepRunning(observer.Run)
	var events uint64
	return func() {
		require.NoError(b, errorOf(b.AppendEvents(b.Context(), oneEvent())))
		events++
		b.awaitCursor(key, events)
	}
}

func working(b liveBench) func() {
	mail := occurrence.Define[int]("mail", occurrence.JobOptions{})
	worker := occurrence.NewWorker(b.Database, countersign.DefaultScope(), occurrence.WorkerOptions{})
	mail.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return nil })
	b.keepRunning(worker.Run)
	return func() {
		var id string
		b.inHandler(func(ctx context.Context, tx store.Tx) error {
			recorded, err := mail.Record(ctx, tx, 1, nil)
			id = recorded.ID
			return err
		})
		b.until(func() (bool, error) {
			req := occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: id}
			job, err := b.watcher.ReadOccurrence(b.Context(), req)
			return job.State == occurrence.Completed, err
		})
	}
}

func relaying(b liveBench) func() {
	owners := make(chan string, 1)
	publish := func(_ context.Context, p relay.Publication) error {
		owners <- p.Owner
		return nil
	}
	b.keepRunning(relay.New(b.Database, relay.PublisherFunc(publish), relay.Options{}).Run)
	return func() {
		b.inHandler(func(ctx context.Context, tx store.Tx) error {
			return relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: rand.Text(), ID: "placed", Payload: []byte("{}")})
		})
		owner := <-owners
		b.until(func() (bool, error) {
			pending, err := b.watcher.ReadPending(b.Context(), durable.ReadPending{Owner: owner})
			return len(pending) == 0, err
		})
	}
}
