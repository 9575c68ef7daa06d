//go:build unix

package databases_test

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	scope  = countersign.Application("shop")
	europe = countersign.Namespace{EventStore: "shop", Name: "eu"}
)

// onSample runs a test on one kind of database, and under make thorough on all that outlive a process.
func onSample(t *testing.T, kind string, f func(t *testing.T, db processes.Database, at processes.Place)) {
	for _, other := range processes.Kinds {
		t.Run(other, func(t *testing.T) {
			if other != kind {
				tier.Thorough(t)
			}
			t.Parallel() // much of the time, these tests wait for leases to end
			processes.AtPlace(t, other, func(t *testing.T, at processes.Place) {
				db, err := at.Open(t.Context())
				require.NoError(t, err)
				defer func() { require.NoError(t, db.Close()) }()
				f(t, db, at)
			})
		})
	}
}

// withQueue is onSample with the trigger "send", and the type of the events that its jobs append.
func withQueue(t *testing.T, kind string, f func(t *testing.T, db processes.Database, at processes.Place)) {
	t.Parallel()
	onSample(t, kind, func(t *testing.T, db processes.Database, at processes.Place) {
		_, err := db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "send", Schema: []byte("true")}}})
		require.NoError(t, err)
		_, err = db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "sent", Schema: []byte("true")}}})
		require.NoError(t, err)
		_, err = db.ConfigureTrigger(t.Context(), occurrence.ConfigureTrigger{Scope: scope, Trigger: "send", LiveLeases: 1000, AttemptLimit: 1000})
		require.NoError(t, err)
		f(t, db, at)
	})
}

// logs are several sequences, so that processes needn't wait for each other.
const logs = 64

func logOf(n int) eventlog.Sequence {
	return eventlog.Sequence{Namespace: europe, Name: fmt.Sprint("log ", n%logs)}
}

// sendOnce has an effect that is recorded once: an event with a receipt.
func sendOnce(ctx context.Context, db store.Backend, o occurrence.Claimed) error {
	effect := o.Effect(europe, "sent")
	n, err := strconv.Atoi(o.IdempotencyID)
	if err != nil {
		return err
	}
	_, err = receipt.Append(ctx, db, receipt.AppendWithReceipt{
		AppendEvents: eventlog.AppendEvents{Sequence: logOf(n), Events: []eventlog.Event{{Type: "sent", Source: o.IdempotencyID, Content: o.Payload}}},
		Occurrence:   effect.Occurrence, Effect: effect.Effect, Epoch: effect.Epoch,
	})
	return err
}

// TestWorkingProcess runs in the processes of the next test.
func TestWorkingProcess(t *testing.T) {
	db, at := processes.Open(t)
	o := occurrence.WorkerOptions{Lease: time.Second}
	switch at.Kind {
	case "mongo":
		o.Lease, o.Concurrency = 10*time.Second, 8
	case "sqlite": // on a busy machine, shorter leases end while the processes wait for the only writer
		o.Lease = 5 * time.Second
	}
	// A short lease lets others take over soon after a kill. If the machine is too slow to get anything
	// done within it, the process lives on, and tries a longer one.
	for ; ; o.Lease *= 2 {
		w := occurrence.NewWorker(db, scope, o)
		w.Handle("send", func(ctx context.Context, o occurrence.Claimed) error {
			processes.Step()
			if err := sendOnce(ctx, db, o); err != nil {
				// Kills have raised the job's attempts, so the backoff of a failure could be ten minutes.
				return occurrence.NotYet(occurrence.FirstRetry, err)
			}
			return nil
		})
		ctx, cancel := context.WithTimeout(t.Context(), 20*o.Lease)
		err := w.Run(ctx)
		require.Error(t, ctx.Err(), "the worker has ended by itself: %v", err)
		cancel()
	}
}

// killPlan returns the number of jobs, and how their workers are killed. With fewer jobs, they are killed sooner.
func killPlan(at processes.Place) (jobs int, k processes.Kills) {
	switch {
	case at.Kind == "mongo": // the locks of a killed process stay until the server ends its transaction
		return 800, processes.Kills{Processes: 8, Steps: 50, Most: 6}
	case tier.IsThorough():
		return 3000, processes.Kills{Processes: 8, Steps: 200, Most: 1000}
	}
	return 400, processes.Kills{Processes: 4, Steps: 50, Most: 1000}
}

// Several processes work, and are killed at random. Each piece of work is done, and has its effect once.
func TestKilledWorkersLoseNothing(t *testing.T) {
	withQueue(t, "postgres", func(t *testing.T, db processes.Database, at processes.Place) {
		total, k := killPlan(at)
		client := occurrence.NewClient(db, scope)
		for from := 0; from < total; from += 500 {
			var some []occurrence.Record
			for i := from; i < min(from+500, total); i++ {
				some = append(some, occurrence.Record{Trigger: "send", IdempotencyID: fmt.Sprint(i), Payload: fmt.Append(nil, i)})
			}
			_, err := client.RecordAll(t.Context(), some...)
			require.NoError(t, err)
		}
		// One list has all states: between a look at the waiting jobs and one at the running ones, a job can change sides.
		unseen := occurrence.ListOccurrences{Scope: scope, Limit: 50}
		isLeft := func(o occurrence.Occurrence) bool {
			return o.State == occurrence.Waiting || o.State == occurrence.InProgress
		}
		kills := processes.KillAtRandom(t, "TestWorkingProcess", at, k, func() bool {
			for {
				page, err := db.ListOccurrences(t.Context(), unseen)
				if err != nil || slices.ContainsFunc(page.Occurrences, isLeft) {
					return false
				}
				if page.Next == "" {
					return true
				}
				unseen.After = page.Next
			}
		})
		sent := map[string]int{}
		for n := range logs {
			for e, err := range eventlog.Events(t.Context(), db, eventlog.ReadEvents{Sequence: logOf(n)}) {
				require.NoError(t, err)
				sent[e.Source]++
			}
		}
		assert.Len(t, sent, total)
		tries := 0
		for req := (occurrence.ListOccurrences{Scope: scope, Limit: occurrence.MaxPageLimit}); ; {
			page, err := db.ListOccurrences(t.Context(), req)
			require.NoError(t, err)
			for _, o := range page.Occurrences {
				require.Equal(t, 1, sent[o.IdempotencyID], "effects of %s", o.IdempotencyID)
				require.Equal(t, occurrence.Completed, o.State, o.IdempotencyID)
				require.GreaterOrEqual(t, o.Epoch, uint64(o.Attempt), o.IdempotencyID) // a claim that came late was given back
				tries += o.Attempt
			}
			if req.After = page.Next; req.After == "" {
				break
			}
		}
		t.Logf("%d occurrences, %d attempts, %d processes killed", total, tries, kills)
	})
}

// lateRenewals is a queue that lets no renewal through before resumed is closed.
type lateRenewals struct {
	occurrence.Queue
	resumed <-chan struct{}
}

func (q lateRenewals) RenewLease(ctx context.Context, r occurrence.RenewLease) (occurrence.Settled, error) {
	select {
	case <-q.resumed:
		return q.Queue.RenewLease(ctx, r)
	default:
		return occurrence.Settled{}, countersign.ErrRetryable
	}
}

// TestPausedWorker runs in the process of the next test. Its handler is paused, and then says everything
// that a worker can say.
func TestPausedWorker(t *testing.T) {
	db, _ := processes.Open(t)
	resumed, stop := signal.NotifyContext(t.Context(), syscall.SIGCONT)
	defer stop()
	// Paused in the middle of a write, the process would keep a lock that the other worker needs. So no
	// renewal reaches the store before the pause, and RunDue claims nothing beside its handler.
	queue := lateRenewals{adapter.Of(db), resumed.Done()}
	w := occurrence.NewWorker(queue, scope, occurrence.WorkerOptions{Lease: time.Second})
	w.Handle("send", func(ctx context.Context, o occurrence.Claimed) error {
		fmt.Println("began")
		<-resumed.Done()
		<-ctx.Done() // with the lease, which ends during the pause
		ctx = context.WithoutCancel(ctx)
		_, renewed := db.RenewLease(ctx, occurrence.RenewLease{Scope: o.Scope, Lease: o.Lease})
		_, completed := db.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: o.Scope, Lease: o.Lease})
		_, failed := db.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: o.Scope, Lease: o.Lease, Error: "late"})
		_, released := db.ReleaseOccurrence(ctx, occurrence.ReleaseOccurrence{Scope: o.Scope, Lease: o.Lease})
		for _, err := range []error{renewed, completed, failed, released} {
			_, lost := errors.AsType[*occurrence.LeaseLostError](err)
			fmt.Println("lost:", lost, err)
		}
		return nil
	})
	for resumed.Err() == nil { // a claim that took too long was given back
		_, _ = w.RunDue(t.Context())
	}
}

// A worker is stopped for longer than its lease. Another one does the work. When the first one goes on,
// everything that it says is refused, and nothing changes.
func TestPausedWorkerChangesNothing(t *testing.T) {
	withQueue(t, "sqlite", func(t *testing.T, db processes.Database, at processes.Place) {
		client := occurrence.NewClient(db, scope)
		_, err := client.Record(t.Context(), occurrence.Record{Trigger: "send", IdempotencyID: "1", Payload: []byte("1")})
		require.NoError(t, err)
		cmd, lines := processes.Start(t, "TestPausedWorker", at)
		defer func() { _ = cmd.Wait() }()
		defer func() { _ = cmd.Process.Kill() }()
		for lines.Scan() && lines.Text() != "began" {
		}
		require.NoError(t, cmd.Process.Signal(syscall.SIGSTOP))
		claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: scope, Worker: "second", Lease: occurrence.MaxLease, Wait: processes.Patience})
		require.NoError(t, err)
		require.Len(t, claimed, 1)
		require.NoError(t, sendOnce(t.Context(), db, claimed[0]))
		_, err = db.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: scope, Lease: claimed[0].Lease})
		require.NoError(t, err)
		before, err := client.Read(t.Context(), "send", "1")
		require.NoError(t, err)
		require.NoError(t, cmd.Process.Signal(syscall.SIGCONT))
		for n := 0; n < 4; {
			require.True(t, lines.Scan(), "the process ended after %d of its calls", n)
			if strings.HasPrefix(lines.Text(), "lost:") {
				assert.Contains(t, lines.Text(), "lost: true")
				n++
			}
		}
		after, err := client.Read(t.Context(), "send", "1")
		require.NoError(t, err)
		assert.Equal(t, before, after)
		assert.Equal(t, occurrence.Completed, before.State)
	})
}
