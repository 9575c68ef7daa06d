package limits

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/suite"
)

func voidEndedLeases(t suite.T, h suite.Harness) {
	provider := concurrent("provider", 2)
	w := newWorld(t, h, deployment{"a": {provider}, "b": {provider}})
	w.record(north, "a", "", "slow")
	w.expect("slow")
	slow := w.job("slow")

	// While there is room for both, the ended lease stays.
	w.pass(leaseLength)
	w.record(south, "b", "", "b1")
	w.expect("b1", "b")
	if !w.renew(slow) {
		w.failf("an ended lease was voided, although the limit had another place")
	}

	// A renewal keeps the place beyond the end of the first lease.
	w.record(south, "b", "", "b2")
	w.pass(leaseLength - time.Microsecond)
	w.renew(w.job("b1"))
	w.expect("", "b")
	w.pass(time.Microsecond)
	w.expect("b2", "b")
	w.renew(slow)
	w.complete(slow)
	if slow.isFinished {
		w.failf("a job was completed under a lease whose place another job has")
	}

	// The job is not lost, and has used one attempt.
	w.expect("")
	w.complete(w.job("b1"))
	w.expect("slow")
	if job, err := w.Store.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{Scope: north, ID: slow.id()}); err != nil || job.Attempt != 2 {
		w.failf("want the second attempt of the job whose lease was voided, got %+v, %v", job, err)
	}

	// Jobs that fill the limit can take over their own places.
	w.pass(leaseLength)
	w.expect("slow b2")
}

func keepPlaceOfCancelledJob(t suite.T, h suite.Harness) {
	provider := concurrent("provider", 1)
	w := newWorld(t, h, deployment{"a": {provider}, "b": {provider}})
	endings := []func(*job){
		func(j *job) { w.complete(j) },
		func(j *job) { w.release(j, 0, noLimit) },
		func(j *job) { w.expire(j.lease.Worker) },
		func(*job) { w.pass(leaseLength) },
	}
	w.record(north, "a", "", numbered("a", len(endings)))
	w.record(south, "b", "", numbered("b", len(endings)))
	running := w.expectCount(1)[0]
	for _, end := range endings {
		w.cancel(running)
		w.renew(running)
		w.expect("")
		end(running)
		running = w.expectCount(1)[0]
	}

	// The place of a job that is gone is free.
	w.complete(running)
	_, err := w.Store.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{Scope: running.queue, State: occurrence.Completed})
	w.must("prune", err)
	running = w.expectCount(1)[0]
	if !w.CanTest(suite.NeedJobEraser) {
		return
	}
	_, err = w.Store.Backend.(occurrence.Eraser).EraseOccurrence(t.Context(), occurrence.EraseOccurrence{Scope: running.queue, ID: running.id(), Operator: "ann"})
	w.must("erase", err)
	running.isFinished = true
	w.expect("")
	w.complete(running)
	w.expectCount(1)
}

func rollBackPlaces(t suite.T, h suite.Harness) {
	provider, rate := concurrent("provider", 1), metered("rate", 2)
	w := newWorld(t, h, deployment{"a": {provider, rate}})
	rollBack := func(what string, body func(ctx context.Context, tx store.Backend) error) {
		t.Helper()
		w.note("%s, and roll back", what)
		err := w.Store.Backend.(store.Transactor).Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
			if err := body(ctx, tx); err != nil {
				return err
			}
			return model.ErrBody
		})
		if !errors.Is(err, model.ErrBody) {
			w.failf("%s in a transaction: %v", what, err)
		}
	}
	w.record(north, "a", "", "1 2 3")
	rollBack("claim", func(ctx context.Context, tx store.Backend) error {
		claimed, err := tx.ClaimOccurrences(ctx, w.request(allQueues, 3))
		if err == nil && len(claimed) != 1 {
			return errors.New("the claim must return one job")
		}
		return err
	})
	if started := w.claimOn(w.Store, w.request(allQueues, 3)); len(started) != 1 { // the handle must not believe that the limits are stored
		w.failf("want one job, got %s", namesOf(started))
	}
	lease := w.job("1").lease
	rollBack("complete", func(ctx context.Context, tx store.Backend) error {
		_, err := tx.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: north, Lease: lease})
		return err
	})
	rollBack("throttle", func(ctx context.Context, tx store.Backend) error {
		_, err := tx.ReleaseOccurrence(ctx, occurrence.ReleaseOccurrence{Scope: north, Lease: lease, Delay: time.Hour, Throttles: provider.Name})
		return err
	})
	w.expect("")
	w.complete(w.job("1"))
	w.expect("2")
}

// wakeWaitingClaims frees a place while a worker of another process, queue and kind waits for it.
func wakeWaitingClaims(t suite.T, h suite.Harness) {
	endpoint := perKey(concurrent("endpoint", 1))
	w := newWorld(t, h, deployment{"a": {endpoint}, "b": {endpoint}})
	endings := []func(*job){
		func(j *job) { w.complete(j) },
		func(j *job) { w.fail(j, time.Hour) },
		func(j *job) { w.release(j, time.Hour, noLimit) },
	}
	if w.CanTest(suite.NeedQueueOperations) {
		endings = append(endings, func(j *job) {
			w.cancel(j)
			w.complete(j)
		})
	}
	waiter := w.DB.Handle()
	w.record(north, "a", "host", numbered("a", len(endings)))
	w.record(south, "b", "host", numbered("b", len(endings)))
	for _, end := range endings {
		holder := w.claim(w.request(north, 1))[0]
		req := w.request(south, 1, "b")
		req.Wait = suite.Patience(t)
		var claimed []occurrence.Claimed
		var err error
		returned := make(chan struct{})
		began := time.Now()
		go func() {
			defer close(returned)
			defer suite.FailOnPanic(t)
			claimed, err = waiter.ClaimOccurrences(t.Context(), req)
		}()
		time.Sleep(20 * time.Millisecond) // nothing shows that it waits. If it comes later, this round only tests less
		end(holder)
		<-returned
		if err != nil || len(claimed) != 1 || time.Since(began) >= req.Wait {
			w.failf("the waiting claim has returned %+v after %v; %v", claimed, time.Since(began), err)
		}
		w.complete(w.enter(req, claimed)...)
	}
}
