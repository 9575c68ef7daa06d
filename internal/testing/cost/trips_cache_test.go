package cost_test

import (
	"context"
	"crypto/rand"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A cacheCase is an operation that uses cached rows.
type cacheCase struct {
	name string
	// start returns the operation for a process. Each call changes the same rows, and returns its round trips.
	start func(b batchBench) (operation func() int)
	// excess has the backends on which the operation is dearer after that of another process.
	excess map[string]excess
}

// blindWrite is the excess of a write that no read precedes. On MongoDB, an optimistic append reads too.
var blindWrite = map[string]excess{
	"postgres": {1, "without a read before it, a write must read the changed row itself"},
}

var cacheCases = []cacheCase{
	{name: "command", start: counted(func(b batchBench) func() {
		host := newAccounts(b.process)
		return func() { require.NoError(b, deposit(b.Context(), host)) }
	})},
	{name: "command and state", start: counted(func(b batchBench) func() {
		host := newAccounts(b.process)
		return func() {
			require.NoError(b, deposit(b.Context(), host))
			_, _, err := host.State(b.Context(), account)
			require.NoError(b, err)
		}
	})},
	{name: "read the fence and advance it", start: counted(func(b batchBench) func() {
		require.NoError(b, deposit(b.Context(), newAccounts(b.process)))
		return func() {
			image, err := b.LoadOwner(b.Context(), durable.LoadOwner{Owner: account, Parts: &durable.Parts{}})
			require.NoError(b, err)
			require.NoError(b, errorOf(b.AdvanceFence(b.Context(), durable.AdvanceFence{Owner: account, Fence: image.Fence + 1})))
		}
	})},
	{name: "read the tail and append", start: counted(func(b batchBench) func() {
		registerEventType(b.T, b.process)
		return func() {
			require.NoError(b, errorOf(b.ReadTail(b.Context(), eventlog.ReadTail{Sequence: eventlog.Log(shop)})))
			require.NoError(b, errorOf(b.AppendEvents(b.Context(), oneEvent())))
		}
	})},
	{name: "append", excess: blindWrite, start: counted(func(b batchBench) func() {
		registerEventType(b.T, b.process)
		return func() { require.NoError(b, errorOf(b.AppendEvents(b.Context(), oneEvent()))) }
	})},
	{name: "append with a receipt", excess: blindWrite, start: counted(func(b batchBench) func() {
		registerEventType(b.T, b.process)
		return func() {
			req := receipt.AppendWithReceipt{AppendEvents: oneEvent(), Occurrence: rand.Text(), Effect: "noted"}
			require.NoError(b, errorOf(b.AppendWithReceipt(b.Context(), req)))
		}
	})},
	{name: "Send with a used key", start: counted(func(b batchBench) func() {
		return func() { b.send([]string{"order-1"}) }
	})},
	{name: "claim and settle a message", start: func(b batchBench) func() int {
		return func() int {
			b.send([]string{"order-1"})
			return b.tripsOf(func() { b.settle(b.claimMessages(1), published) })
		}
	}},
	{name: "record a job", start: func(b batchBench) func() int {
		return func() int { return b.recordJobs(newKeys(1), withID) }
	}},
	{name: "answer a message and record its job", start: counted(func(b batchBench) func() {
		return func() {
			message := once.Message{Handler: "h", ID: rand.Text(), PublishedNow: true}
			require.NoError(b, errorOf(once.Do(b.Context(), b.Database, message, func(ctx context.Context, tx store.Tx) (int, error) {
				return 1, errorOf(invoiceJob.Record(ctx, tx, "customer-1", nil))
			})))
		}
	})},
	{name: "claim and complete a job", start: workingOff(withID)},
	{name: "claim and complete a job with an order key", start: workingOff(withOrderKey)},
	{name: "claim and complete a job with a limit key", start: workingOff(withLimitKey)},
	{name: "start and run a flow", start: counted(func(b batchBench) func() {
		worker := occurrence.NewWorker(b.Database, countersign.DefaultScope(), occurrence.WorkerOptions{})
		childFlow.Handle(worker, func(f *flow.Run, input int) (int, error) { return input, makeStep(f, "step", input) })
		return func() {
			require.NoError(b, errorOf(childFlow.Start(b.Context(), b.Database, 1, nil)))
			b.runDue(worker)
		}
	})},
}

// A load balancer sends the requests for one order to any pod, so the rows that a pod has cached are often outdated.
func TestOperationIsNoDearerAfterThatOfAnotherProcess(t *testing.T) {
	tier.Slow(t)
	onBothServers(t, func(t *testing.T, newDeployment func(*testing.T) deployment) {
		for _, c := range cacheCases {
			t.Run(c.name, func(t *testing.T) {
				d := newDeployment(t)
				here := c.start(batchBench{T: t, process: d.Open(), deployment: d})
				there := c.start(batchBench{T: t, process: d.Open(), deployment: d})
				alone := fewestTrips(8, 0, here)
				known, hasExcess := c.excess[d.backend]
				inTurns := fewestTrips(8, alone, func() int {
					there()
					return here()
				})
				t.Logf("%d round trips alone, and %d in turns", alone, inTurns)
				assert.LessOrEqual(t, inTurns, alone+known.trips)
				if hasExcess {
					assert.Greater(t, inTurns, alone, "remove the excess from the table: %s", known.reason)
				}
			})
		}
	})
}

func counted(start func(b batchBench) func()) func(batchBench) func() int {
	return func(b batchBench) func() int {
		operation := start(b)
		return func() int { return b.tripsOf(operation) }
	}
}

func workingOff(with keying) func(batchBench) func() int {
	return func(b batchBench) func() int {
		return func() int {
			b.recordJobs([]string{rand.Text()}, with)
			return b.tripsOf(func() { b.completeJobs(b.claimJobs(1, with)) })
		}
	}
}

func oneEvent() eventlog.AppendEvents {
	events := []eventlog.Event{{Type: "t", Source: "order-1", Content: []byte("{}")}}
	return eventlog.AppendEvents{Sequence: eventlog.Log(shop), Events: events}
}

const account = "account-1"

type deposited struct{ Cents int }

type accounts = durable.Host[int, int, deposited]

func newAccounts(p *process) *accounts {
	return durable.NewHost(p.Database, durable.Machine[int, int, deposited]{
		Version: 1,
		Apply:   func(balance int, e deposited) int { return balance + e.Cents },
		Decide: func(_, cents int) (durable.Decision[deposited], error) {
			return durable.Decision[deposited]{Events: []deposited{{cents}}}, nil
		},
	}, &durable.HostOptions{Create: true})
}

func deposit(ctx context.Context, host *accounts) error {
	return errorOf(host.Handle(ctx, durable.Grant{Owner: account}, durable.Inbox{ID: rand.Text(), PublishedNow: true}, 1))
}

// bench/README.md lists its number.
func TestRoundTripsOfACommandAfterThatOfAnotherProcess(t *testing.T) {
	onBothServers(t, func(t *testing.T, newDeployment func(*testing.T) deployment) {
		d := newDeployment(t)
		p := d.Open()
		here, there := newAccounts(p), newAccounts(d.Open())
		want := map[string]int{"postgres": 2, "mongo": 3}[d.backend]
		assert.Equal(t, want, fewestTrips(8, want, func() int {
			require.NoError(t, deposit(t.Context(), there))
			return p.tripsOf(func() { require.NoError(t, deposit(t.Context(), here)) })
		}))
	})
}

// A commit that has lost a race for its owner has wasted its optimistic write. So while it keeps losing, it reads
// first.
func TestLoserOfRacesStopsGuessing(t *testing.T) {
	onBothServers(t, func(t *testing.T, newDeployment func(*testing.T) deployment) {
		d := newDeployment(t)
		p, rival := d.Open(), d.Open()
		commit := func(p *process, position int) error {
			return errorOf(p.CommitOwner(t.Context(), commitOf(account, position, position+1)))
		}
		position := 0
		require.NoError(t, commit(p, position))
		command := func(isOvertaken bool) int {
			position++
			require.NoError(t, errorOf(p.LoadOwner(t.Context(), durable.LoadOwner{Owner: account, Parts: &durable.Parts{}})))
			if !isOvertaken {
				return p.tripsOf(func() { require.NoError(t, commit(p, position)) })
			}
			overtaking := commitOf(account, position, position+1)
			overtaking.Inbox.ID = rand.Text()
			require.NoError(t, errorOf(rival.CommitOwner(t.Context(), overtaking)))
			return p.tripsOf(func() { require.ErrorIs(t, commit(p, position), countersign.ErrConflict) })
		}
		win := func() int { return command(false) }
		lose := func() int { return command(true) }
		optimisticWin := fewestTrips(4, 0, win)
		firstLoss := fewestTrips(4, 0, func() int {
			win()
			return lose()
		})
		assert.Less(t, fewestTrips(4, 0, lose), firstLoss)
		assert.Equal(t, optimisticWin, fewestTrips(4, optimisticWin, win), "after the race")
	})
}
