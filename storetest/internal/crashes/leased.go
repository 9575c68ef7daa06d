package crashes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// After its script, the child of a backend on the engine runs a worker, and records two jobs in one transaction. They
// are leased to that worker as they are recorded.

// The reports of that part.
const (
	jobsRecorded = "jobs recorded"
	jobStarted   = "job started"
)

const childLease = time.Second // the parent waits for its end

var (
	ladderQueue = countersign.Application("ladder")
	ladderJob   = occurrence.Define[string]("ladder", occurrence.JobOptions{})
	ladderIDs   = []string{"first", "second"}
)

// A jobBackend can lease a job when it records it.
type jobBackend interface {
	occurrence.Recorder
	store.Transactor
}

// queueOf returns the engine behind a backend, because the worker of a wrapper only claims.
func queueOf(b suite.Backend) (db jobBackend, engine occurrence.Queue, ok bool) {
	db, ok = b.(jobBackend)
	if !ok || port.Of(b) == nil {
		return nil, nil, false
	}
	engine, ok = port.Of(b).Engine().(occurrence.Queue)
	return db, engine, ok
}

// runLeasedJobs is the child's part. count says whether steps count: those that prepare the worker don't.
func runLeasedJobs(ctx context.Context, b suite.Backend, count func(bool), report func(any)) error {
	db, engine, ok := queueOf(b)
	if !ok {
		return nil
	}
	count(false)
	worker := occurrence.NewWorker(engine, ladderQueue, occurrence.WorkerOptions{Lease: childLease, Logger: slog.New(slog.DiscardHandler)})
	started := make(chan occurrence.Claimed, 100)
	ladderJob.Handle(worker, func(_ context.Context, id string, job occurrence.Claimed) error {
		if id != "" {
			report(jobStarted)
		}
		started <- job
		return nil
	})
	ctx, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { _ = worker.Run(ctx) })

	// The first job of a kind is claimed. On a slow machine, all can be.
	for range 10 {
		if _, err := ladderJob.Record(ctx, db, "", &occurrence.RecordOptions{Scope: ladderQueue}); err != nil {
			return err
		}
		if job := <-started; job.LeaseUntil.Sub(job.RecordedAt) == childLease {
			break
		}
	}
	count(true)
	err := db.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		for _, id := range ladderIDs {
			if _, err := ladderJob.Record(ctx, tx, id, &occurrence.RecordOptions{Scope: ladderQueue, ID: id}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	report(jobsRecorded)
	for missing := len(ladderIDs); missing > 0; {
		if job := <-started; slices.Contains(ladderIDs, job.IdempotencyID) {
			missing--
		}
	}
	return nil
}

// checkLeasedJobs is the parent's part. mustExist says that the child has seen the commit, or has started a job.
func checkLeasedJobs(ctx context.Context, b suite.Backend, mustExist bool) error {
	db, _, ok := queueOf(b)
	if !ok {
		return nil
	}
	found := 0
	attempts := map[string]int{} // of the unfinished jobs
	for _, id := range ladderIDs {
		job, err := occurrence.NewClient(db, ladderQueue).Read(ctx, ladderJob.Trigger(), id)
		if errors.As(err, new(*occurrence.UnknownOccurrenceError)) {
			continue
		}
		if err != nil {
			return err
		}
		found++
		if job.State != occurrence.Completed {
			attempts[job.ID] = job.Attempt
		}
	}
	if found != len(ladderIDs) && (found > 0 || mustExist) {
		return fmt.Errorf("the store has %d of the %d jobs of a transaction that has committed", found, len(ladderIDs))
	}
	for len(attempts) > 0 {
		claim := occurrence.ClaimOccurrences{Scope: ladderQueue, Worker: "parent", Max: len(ladderIDs), Lease: time.Hour, Wait: time.Minute}
		claimed, err := db.ClaimOccurrences(ctx, claim)
		if err != nil || len(claimed) == 0 {
			return errors.Join(errors.New("the jobs of the killed process can't be claimed after their leases"), err)
		}
		for _, job := range claimed {
			if before, isOurs := attempts[job.ID]; isOurs && job.Attempt != before+1 {
				return fmt.Errorf("a job that the killed process has left in attempt %d goes on with attempt %d", before, job.Attempt)
			}
			delete(attempts, job.ID)
		}
	}
	return nil
}
