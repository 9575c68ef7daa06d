package backendtest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Leasing checks the jobs that are leased when they are recorded. The harness must have faults.
func Leasing(t *testing.T, h storetest.Harness, hasSavepoints bool) {
	open := h.New(t)
	var loseReply atomic.Bool
	faults := func(commits bool) (refused, lost error) {
		if commits && loseReply.Swap(false) {
			return nil, errors.New("the reply was lost")
		}
		return nil, nil
	}
	newHandle := func(t *testing.T, o storetest.OpenOptions) leasingStore {
		b, err := open(t.Context(), o)
		require.NoError(t, err)
		t.Cleanup(func() { _ = b.Close() })
		return b.(leasingStore)
	}
	other := newHandle(t, storetest.OpenOptions{})
	cases := map[string]func(*leasingPod){
		"each way to record": eachWayLeases,
		"rollback":           rollbackStartsNothing,
		"duplicate":          duplicateStartsNothing,
		"cancellation":       cancellationStartsNothing,
		"without an id":      func(p *leasingPod) { undoneJobsWithoutIDStartNothing(p, hasSavepoints) },
		"unknown outcome":    unknownOutcomeCostsNoAttempt,
		"pause by another":   pauseHoldsLeasedJob,
		"worker that stops":  stoppedWorkerKeepsNoLease,
	}
	if hasSavepoints {
		cases["savepoint"] = savepointStartsNothing
	}
	for name, run := range cases {
		t.Run(name, func(t *testing.T) {
			p := &leasingPod{T: t, db: newHandle(t, storetest.OpenOptions{Faults: faults}), other: other, loseReply: &loseReply, runs: map[string][]occurrence.Claimed{}}
			p.start(name)
			run(p)
		})
	}
}

type leasingStore interface {
	store.Backend
	store.Transactor
}

const podLease = 10 * time.Minute // no case waits for its end

// A leasingPod is a process with a worker that has two slots.
type leasingPod struct {
	*testing.T
	db, other leasingStore
	loseReply *atomic.Bool
	job       *occurrence.Job[string]
	stop      func()
	serial    int

	mu   sync.Mutex
	runs map[string][]occurrence.Claimed // by payload
}

type requestKey struct{}

func (p *leasingPod) start(kind string) {
	p.job = occurrence.Define[string](kind, occurrence.JobOptions{})
	o := occurrence.WorkerOptions{Concurrency: 2, Lease: podLease, Logger: slog.New(slog.DiscardHandler)}
	worker := occurrence.NewWorker(p.db, countersign.Scope{}, o)
	p.job.Handle(worker, func(ctx context.Context, name string, job occurrence.Claimed) error {
		assert.Nil(p, ctx.Value(requestKey{}), "the handler has the request's context")
		p.mu.Lock()
		defer p.mu.Unlock()
		p.runs[name] = append(p.runs[name], job)
		return nil
	})
	ctx, cancel := context.WithCancel(p.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = worker.Run(ctx) })
	p.stop = func() {
		cancel()
		running.Wait()
	}
	p.Cleanup(p.stop)
	p.awaitLeasing()
}

func (p *leasingPod) newName() string {
	p.serial++
	return fmt.Sprint("job ", p.serial)
}

func (p *leasingPod) runsOf(name string) []occurrence.Claimed {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.runs[name]
}

func (p *leasingPod) read(ctx context.Context, db occurrence.Queue, id string) occurrence.Occurrence {
	job, err := db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: id})
	require.NoError(p, err)
	return job
}

func (p *leasingPod) stored(name string) occurrence.Occurrence {
	return p.read(p.Context(), p.other, occurrence.ID(countersign.DefaultScope(), p.job.Trigger(), name))
}

// awaitRun returns the only run of a job, when that is completed.
func (p *leasingPod) awaitRun(name string) occurrence.Claimed {
	Await(p, name, func() bool {
		runs := p.runsOf(name)
		return len(runs) > 0 && p.read(p.Context(), p.other, runs[0].ID).State == occurrence.Completed
	})
	runs := p.runsOf(name)
	require.Len(p, runs, 1)
	assert.Equal(p, 1, runs[0].Attempt)
	return runs[0]
}

// awaitLeased records jobs until one has got its lease together with its row. A worker can always prefer to claim.
func (p *leasingPod) awaitLeased(record func(ctx context.Context, name string) error) occurrence.Claimed {
	var job occurrence.Claimed
	Await(p, "a job that is leased when it is recorded", func() bool {
		name := p.newName()
		require.NoError(p, record(context.WithValue(p.Context(), requestKey{}, true), name))
		job = p.awaitRun(name)
		return job.Epoch == 1 && job.LeaseUntil.Sub(job.RecordedAt) == podLease
	})
	return job
}

func (p *leasingPod) awaitLeasing() {
	p.awaitLeased(func(ctx context.Context, name string) error { return p.record(ctx, p.db, name) })
}

func (p *leasingPod) record(ctx context.Context, tx store.Backend, name string) error {
	_, err := p.job.Record(ctx, tx, name, &occurrence.RecordOptions{ID: name})
	return err
}

var errNotLeased = errors.New("the job has got no lease")

// recordLeased fails unless the job is leased in the transaction.
func (p *leasingPod) recordLeased(ctx context.Context, tx store.Backend, name string) error {
	recorded, err := p.job.Record(ctx, tx, name, &occurrence.RecordOptions{ID: name})
	if err == nil && p.read(ctx, tx, recorded.ID).State != occurrence.InProgress {
		return errNotLeased
	}
	return err
}

// transact repeats a transaction while it fails with errNotLeased.
func (p *leasingPod) transact(body func(ctx context.Context, tx store.Backend) error) (err error) {
	Await(p, "a lease in a transaction", func() bool {
		err = p.db.Atomically(p.Context(), body)
		return !errors.Is(err, errNotLeased)
	})
	return err
}

func eachWayLeases(p *leasingPod) {
	type followUps interface {
		Record(ctx context.Context, trigger, id string, payload any) error
	}
	withoutID := func(ctx context.Context, tx store.Backend, name string) error {
		_, err := p.job.Record(ctx, tx, name, nil)
		return err
	}
	followUp := func(ctx context.Context, tx store.Backend, name string) error {
		return tx.(followUps).Record(ctx, p.job.Trigger(), name, name)
	}
	for _, record := range []func(context.Context, store.Backend, string) error{p.record, withoutID, followUp} {
		for range 2 { // the second one can rely on what the first has read
			job := p.awaitLeased(func(ctx context.Context, name string) error {
				return p.db.Atomically(ctx, func(ctx context.Context, tx store.Backend) error { return record(ctx, tx, name) })
			})
			assert.NotEmpty(p, job.GlobalID)
		}
	}
	p.awaitLeased(func(ctx context.Context, name string) error { return withoutID(ctx, p.db, name) })
}

func rollbackStartsNothing(p *leasingPod) {
	failure := errors.New("the handler has failed")
	for range 3 { // more than the worker has slots
		require.ErrorIs(p, p.transact(func(ctx context.Context, tx store.Backend) error {
			return errors.Join(p.recordLeased(ctx, tx, "rolled back"), failure)
		}), failure)
	}
	p.awaitLeasing()
	assert.Empty(p, p.runsOf("rolled back"))
}

func savepointStartsNothing(p *leasingPod) {
	require.NoError(p, p.transact(func(ctx context.Context, tx store.Backend) error {
		message := once.Message{Handler: "savepoint", ID: "m", Body: []byte("m")}
		_, err := once.In(ctx, tx.(once.Tx), message, func(ctx context.Context) (bool, error) {
			return false, errors.Join(p.recordLeased(ctx, tx, "undone"), errors.New("the handler has failed"))
		})
		if errors.Is(err, errNotLeased) {
			return err
		}
		_, err = p.job.Record(ctx, tx, "kept", &occurrence.RecordOptions{ID: "undone"})
		return err
	}))
	p.awaitRun("kept")
	p.awaitLeasing()
	assert.Empty(p, p.runsOf("undone"))
	assert.Len(p, p.runsOf("kept"), 1)
}

func duplicateStartsNothing(p *leasingPod) {
	first := p.awaitLeased(func(ctx context.Context, name string) error { return p.record(ctx, p.db, name) }).IdempotencyID
	for range 3 {
		require.NoError(p, p.record(p.Context(), p.db, first))
		require.NoError(p, p.db.Atomically(p.Context(), func(ctx context.Context, tx store.Backend) error {
			return tx.(store.Tx).Record(ctx, p.job.Trigger(), first, first)
		}))
	}
	p.awaitLeasing()
	assert.Len(p, p.runsOf(first), 1)
}

func cancellationStartsNothing(p *leasingPod) {
	require.NoError(p, p.transact(func(ctx context.Context, tx store.Backend) error {
		if err := p.recordLeased(ctx, tx, "cancelled"); err != nil {
			return err
		}
		return p.job.Ref("cancelled").Cancel(ctx, tx, "not needed")
	}))
	p.awaitLeasing()
	assert.Empty(p, p.runsOf("cancelled"))
	job := p.stored("cancelled")
	assert.Equal(p, occurrence.Cancelled, job.State)
	assert.Zero(p, job.Attempt)
}

// A store can defer the insert of a job without an id, and then need not read its row after the commit.
func undoneJobsWithoutIDStartNothing(p *leasingPod, hasSavepoints bool) {
	record := func(ctx context.Context, tx store.Backend, name string) (id string, _ error) {
		recorded, err := p.job.Record(ctx, tx, name, nil)
		if err == nil && p.read(ctx, tx, recorded.ID).State != occurrence.InProgress {
			err = errNotLeased
		}
		return recorded.ID, err
	}
	for range 2 { // the second one can rely on what the first has read
		name := p.newName()
		require.NoError(p, p.transact(func(ctx context.Context, tx store.Backend) error {
			_, err := record(ctx, tx, name)
			return err
		}))
		p.awaitRun(name)
	}
	require.NoError(p, p.transact(func(ctx context.Context, tx store.Backend) error {
		id, err := record(ctx, tx, "undone")
		if err == nil {
			_, err = tx.CancelOccurrence(ctx, occurrence.CancelOccurrence{ID: id, Operator: "ann", Reason: "not needed"})
		}
		return err
	}))
	if hasSavepoints {
		require.NoError(p, p.transact(func(ctx context.Context, tx store.Backend) error {
			message := once.Message{Handler: "savepoint without an id", ID: "m", Body: []byte("m")}
			_, err := once.In(ctx, tx.(once.Tx), message, func(ctx context.Context) (bool, error) {
				_, err := record(ctx, tx, "undone")
				return false, errors.Join(err, errors.New("the handler has failed"))
			})
			if errors.Is(err, errNotLeased) {
				return err
			}
			return nil
		}))
	}
	p.awaitLeasing()
	assert.Empty(p, p.runsOf("undone"))
}

func unknownOutcomeCostsNoAttempt(p *leasingPod) {
	require.ErrorIs(p, p.transact(func(ctx context.Context, tx store.Backend) error {
		err := p.recordLeased(ctx, tx, "in doubt")
		p.loseReply.Store(err == nil)
		return err
	}), countersign.ErrUnknownOutcome)
	p.awaitRun("in doubt")
}

func pauseHoldsLeasedJob(p *leasingPod) {
	pause := occurrence.ConfigureTrigger{Trigger: p.job.Trigger(), Pause: true, Operator: "ann"}
	require.NoError(p, occurrence.Configure(p.Context(), p.other, pause))
	require.NoError(p, p.db.Atomically(p.Context(), func(ctx context.Context, tx store.Backend) error {
		return tx.(store.Tx).Record(ctx, p.job.Trigger(), "held", "held")
	}))
	Await(p, "the job to wait", func() bool { return p.stored("held").State == occurrence.Waiting })
	assert.Empty(p, p.runsOf("held"))
	pause.Pause, pause.Resume = false, true
	require.NoError(p, occurrence.Configure(p.Context(), p.other, pause))
	p.awaitRun("held")
}

func stoppedWorkerKeepsNoLease(p *leasingPod) {
	require.NoError(p, p.transact(func(ctx context.Context, tx store.Backend) error {
		err := p.recordLeased(ctx, tx, "left")
		if err == nil {
			p.stop()
		}
		return err
	}))
	job := p.stored("left")
	assert.Equal(p, occurrence.Waiting, job.State)
	assert.Zero(p, job.Attempt)
}
