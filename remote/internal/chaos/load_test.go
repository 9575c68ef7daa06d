//go:build unix

package chaos

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/remote/internal/cluster"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	jobsOfWave = 60
	producers  = 4
	// leaseUnderLoad is short, because only the lease frees a job whose claim was lost, or whose worker has died with its server.
	leaseUnderLoad = 10 * time.Second
)

// A fault says what ends during a wave of jobs.
type fault struct{ killsWorker, killsServer, stopsServer bool }

func chooseFaults(random *rand.Rand) []fault {
	faults := slices.Concat(
		slices.Repeat([]fault{{killsWorker: true}}, 5),
		slices.Repeat([]fault{{killsServer: true}}, 2),
		[]fault{{killsWorker: true, killsServer: true}, {stopsServer: true}},
	)
	if tier.IsThorough() {
		faults = slices.Repeat(faults, 4)
	}
	random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	return faults
}

// eachEffectExistsOnce records jobs in waves, through the balancer. A fault strikes when a part of the wave is done, so the
// number of faults does not depend on the machine's speed.
func eachEffectExistsOnce(t *testing.T, c *system) error {
	types := []eventlog.EventType{{ID: paymentType, Schema: []byte("true")}}
	_, err := c.DB.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: shop.EventStore, Types: types})
	require.NoError(t, err)
	c.balancer.loseReplies(30)
	plans := []workerPlan{{Name: "default"}, {Name: "grpc", GRPC: true}, {Name: "json", JSON: true}}
	var workers []*cluster.Process
	for i := range plans {
		plans[i].Lease = leaseUnderLoad
		workers = append(workers, c.startWorker(plans[i]))
	}
	producer := remote.NewClient(nil, c.balancer.url(), remote.ClientOptions{Token: cluster.Token})
	var recording sync.WaitGroup
	defer recording.Wait()
	defer func() { assert.NoError(t, producer.Close()) }()

	random := rand.New(rand.NewPCG(c.seed, 0))
	faults := chooseFaults(random)
	for wave, f := range faults {
		for first := range producers {
			recording.Go(func() {
				for i := first; i < jobsOfWave; i += producers {
					assert.NoError(t, recordOrder(t, producer, wave*jobsOfWave+i))
				}
			})
		}
		due := wave*jobsOfWave + 1 + random.IntN(jobsOfWave/3)
		c.await("the wave is under way", func() bool { return len(c.books.of(begun)) >= due })
		server := random.IntN(len(c.Servers))
		if f.killsWorker {
			i := random.IntN(len(workers))
			c.Kill(workers[i])
			workers[i] = c.startWorker(plans[i])
		}
		if f.killsServer {
			c.killServer(server)
			c.startServer(server)
		}
		if f.stopsServer {
			c.stopServer(server)
			c.startServer(server)
		}
		recording.Wait()
	}
	c.await("all jobs have ended", c.isDrained)
	for _, w := range workers {
		c.Kill(w)
	}
	checkEffects(t, c, len(faults)*jobsOfWave)
	return checkFaultsHaveStruck(t, c)
}

// recordOrder repeats the call for as long as its error says so.
func recordOrder(t *testing.T, producer *remote.Client, order int) error {
	for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		_, err := payJob.Record(t.Context(), producer, order, &occurrence.RecordOptions{ID: fmt.Sprint(order)})
		isTransient := errors.Is(err, countersign.ErrRetryable) || errors.Is(err, countersign.ErrUnknownOutcome)
		if !isTransient || errors.Is(err, countersign.ErrClosed) || time.Since(began) > patience {
			return err
		}
	}
}

// checkEffects compares the log with the orders, and with what the workers were told.
func checkEffects(t *testing.T, c *system, orders int) {
	events := map[string][]eventlog.Recorded{} // by job
	for event, err := range eventlog.Events(t.Context(), c.DB, eventlog.ReadEvents{Sequence: eventlog.Log(shop)}) {
		require.NoError(t, err)
		var p payment
		require.NoError(t, json.Unmarshal(event.Content, &p))
		events[jobOf(p.Order)] = append(events[jobOf(p.Order)], event)
	}
	require.Len(t, events, orders)

	told := map[string]int{}
	toldNew := map[string]int{}
	for _, r := range c.books.of(appended) {
		effect := events[r.Job]
		require.Len(t, effect, eventsOfEffect, "the events of job %s", r.Job)
		require.Equal(t, effect[0].Number, r.Receipt.First)
		require.Equal(t, effect[eventsOfEffect-1].Number, r.Receipt.Last)
		require.Equal(t, string(effect[0].Content), string(r.Receipt.Response), "each attempt gets the response of the one that has won")
		told[r.Job]++
		if !r.WasThere {
			toldNew[r.Job]++
		}
	}
	for order := range orders {
		job := c.read(jobOf(order))
		require.Equal(t, occurrence.Completed, job.State, "order %d: %s", order, job.LastError)
		require.Positive(t, told[job.ID], "order %d was completed, but no handler has got its receipt", order)
		require.LessOrEqual(t, toldNew[job.ID], 1, "handlers that were told that they have paid order %d", order)
	}
}

func jobOf(order int) string {
	return occurrence.ID(countersign.DefaultScope(), payJob.Trigger(), fmt.Sprint(order))
}

// checkFaultsHaveStruck returns an error if, by chance, each kill has come at a harmless moment.
func checkFaultsHaveStruck(t *testing.T, c *system) error {
	lost, replies := c.balancer.counts()
	var repeatedJobs, foundReceipts int
	for _, r := range c.books.of(appended) {
		if r.Epoch > 1 {
			repeatedJobs++
		}
		if r.WasThere && r.Receipt.Epoch < r.Epoch {
			foundReceipts++
		}
	}
	t.Logf("replies of the servers: %v; lost: %v; later attempts: %d, of which %d have found a receipt", replies, lost, repeatedJobs, foundReceipts)
	assert.Positive(t, min(replies[0], replies[1]))
	assert.Positive(t, lost["RecordOccurrences"])
	assert.Positive(t, lost["AppendEvents"])
	if foundReceipts == 0 {
		return errors.New("no later attempt has found a receipt")
	}
	return nil
}

// isDrained reports whether no job waits or runs. A job can move between two lists by state while they are read, and be in neither.
// So it reads the list of all jobs, in which each keeps its place.
func (c *system) isDrained() bool {
	req := occurrence.ListOccurrences{Scope: countersign.DefaultScope(), Limit: 500}
	for {
		page, err := c.DB.ListOccurrences(c.t.Context(), req)
		require.NoError(c.t, err)
		if slices.ContainsFunc(page.Occurrences, func(o occurrence.Occurrence) bool { return o.EndedAt.IsZero() }) {
			return false
		}
		if page.Next == "" {
			return true
		}
		req.After = page.Next
	}
}
