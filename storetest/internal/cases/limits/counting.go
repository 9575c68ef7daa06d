package limits

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// countEverywhere also frees a place in each way in which an attempt can end.
func countEverywhere(t suite.T, h suite.Harness) {
	provider := concurrent("provider", 2)
	w := newWorld(t, h, deployment{"a": {provider}, "b": {provider}, "free": nil})
	w.record(north, "a", "", "n1 n2")
	w.record(south, "b", "ignored", "s1 s2")
	w.record(application, "b", "", "app1 app2")
	w.record(south, "free", "", "f1 f2 f3")
	w.expectOf(w.request(north, 1), "n1 n2")
	w.expect("f1 f2 f3")
	if job, err := w.Store.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{Scope: south, ID: w.job("s1").id()}); err != nil || job.State != occurrence.Waiting || job.Attempt != 0 {
		t.Fatalf("a job that waits for a limit must use no attempt, got %+v, %v", job, err)
	}

	elsewhere := countersign.Application("another event store")
	w.Send(model.Accepted, trigger.RegisterTriggers{EventStore: elsewhere.EventStore, Triggers: []trigger.Trigger{sample.AnyPayload("a")}})
	w.Send(model.Accepted, sample.WorkOf(elsewhere, "a", "1", "2", "3"))
	if claimed, err := w.Store.ClaimOccurrences(t.Context(), w.request(elsewhere, 3)); err != nil || len(claimed) != 2 {
		t.Fatalf("another event store must have two places of its own, got %+v, %v", claimed, err)
	}

	w.complete(w.job("n1"))
	w.fail(w.expectCount(1)[0], time.Hour)
	w.release(w.expectCount(1)[0], time.Hour, noLimit)
	w.release(w.expectCount(1)[0], 0, noLimit)
	w.expectCount(1)
}

func takeAllOrNone(t suite.T, h suite.Harness) {
	first, second, rate := concurrent("first", 1), concurrent("second", 1), metered("rate", 2)
	w := newWorld(t, h, deployment{"all": {second, rate, first}, "first": {first}, "second": {second}, "rate": {rate}})
	w.record(north, "second", "", "second1")
	w.expect("second1")
	w.record(north, "all", "", "all1")
	w.expect("")
	w.record(north, "first", "", "first1")
	w.record(north, "rate", "", "rate1")
	w.expect("first1 rate1")
	w.complete(w.job("second1"))
	w.expect("")
	w.complete(w.job("first1"))
	w.expect("all1")

	w.record(south, "first", "", "first2")
	w.record(south, "second", "", "second2")
	w.record(south, "rate", "", "rate2")
	w.expect("")
	w.complete(w.job("all1"))
	w.expect("first2 second2")
}

// raceForPlaces lets workers claim at the same moment, from different triggers, so that only the limits can keep them apart.
func raceForPlaces(t suite.T, h suite.Harness) {
	x, y, keyed := concurrent("x", 3), concurrent("y", 2), perKey(concurrent("keyed", 1))
	w := newWorld(t, h, deployment{"a": {x, y}, "b": {y, x}, "c": {keyed, x}, "d": {keyed}})
	kinds := []string{"a", "b", "c", "d"}
	rounds := h.LimitRounds(8)
	for _, kind := range kinds {
		for _, key := range []string{"k", "l"} {
			w.record(tenant(kind), kind, key, numbered(kind+key, 2*rounds))
		}
	}
	for range rounds { // the first round also races to store the limits
		requests := make([]occurrence.ClaimOccurrences, len(kinds))
		results := make([][]occurrence.Claimed, len(kinds))
		errs := make([]error, len(kinds))
		var claims sync.WaitGroup
		for i, kind := range kinds {
			requests[i] = w.request(tenant(kind), 2, kind)
			requests[i].Worker = "worker of " + kind
			claims.Go(func() {
				defer suite.FailOnPanic(t)
				results[i], errs[i] = w.handles(i).ClaimOccurrences(t.Context(), requests[i])
			})
		}
		claims.Wait()
		var started []*job
		for i, req := range requests {
			w.must("claim", errs[i])
			started = append(started, w.enter(req, results[i])...)
		}
		w.complete(append(started, w.drain(w.request(allQueues, 2))...)...)
	}
}

func countKeys(t suite.T, h suite.Harness) {
	endpoint, other := perKey(concurrent("endpoint", 1)), perKey(concurrent("Endpoint", 1))
	w := newWorld(t, h, deployment{"a": {endpoint}, "b": {endpoint}, "other": {other}})
	w.record(north, "a", "host", "h1 h2")
	w.record(north, "a", "Host", "capital")
	w.record(north, "a", "host ", "space")
	w.record(north, "a", "hóst", "accent")
	w.record(north, "other", "host", "o1 o2")
	w.expect("h1 capital space accent o1")
	w.record(south, "b", "host", "h3")
	w.expect("")

	// Without a key, the name of the namespace counts.
	w.record(north, "a", "", "n1 n2")
	w.record(south, "a", "", "s1 s2")
	w.record(application, "a", "", "app1 app2")
	w.expect("n1 s1 app1")
	w.record(south, "b", north.Namespace, "named")
	w.record(north, "b", "", "n3")
	w.record(north, "a", "new", "behind")
	w.expect("behind")
	w.complete(w.job("n1"), w.job("h1"))
	w.expectOf(w.request(south, plenty), "named h3")
	w.expect("")
}

func carryKeys(t suite.T, h suite.Harness) {
	w := newWorld(t, h, deployment{"a": {perKey(concurrent("endpoint", 1))}, "b": {perKey(concurrent("endpoint", 1))}})
	w.record(north, "a", "host", "failing")
	w.expect("failing")
	w.record(south, "b", "host", "other next")
	w.quarantine(w.job("failing"))
	w.expect("other", "b")
	w.expect("")
	w.complete(w.job("other"))
	w.expect("undo-failing", "a")
	w.expect("")
	if !w.CanTest(suite.NeedSchedules) {
		return
	}

	schedule := occurrence.Schedule{ID: "poll", Trigger: "a", Cron: "* * * * *", LimitKey: "host"}
	w.must("set a schedule", w.Store.SetSchedule(t.Context(), occurrence.SetSchedule{Scope: north, Schedule: schedule}))
	w.pass(time.Minute)
	_, err := w.Store.TickSchedules(t.Context(), north)
	w.must("tick", err)
	w.jobs = append(w.jobs, &job{Record: schedule.Tick(w.now().Truncate(time.Minute)), name: "tick", queue: north})
	w.expect("")
	w.complete(w.job("undo-failing"))
	w.expect("tick", "a")
	w.expect("")
}

func keepRates(t suite.T, h suite.Harness) {
	shared, keyed := metered("shared", 3), perKey(metered("keyed", 0))
	w := newWorld(t, h, deployment{"a": {shared}, "b": {shared}, "keyed": {keyed}})
	w.record(north, "a", "", numbered("a", 5))
	w.record(south, "b", "", numbered("b", 5))
	first := w.expectCount(3)
	w.complete(first[0]) // no end of an attempt gives a token back
	w.release(first[1], 0, noLimit)
	w.fail(first[2], time.Second)
	w.pass(10*time.Second - time.Microsecond)
	w.expectCount(0)
	w.pass(time.Microsecond)
	w.complete(w.expectCount(1)...)
	w.pass(time.Hour)
	w.complete(w.expectCount(3)...)

	w.record(north, "keyed", "k", "k1 k2 k3")
	w.record(north, "keyed", "l", "l1")
	w.expect("k1 l1")
	w.complete(w.job("k1"))
	w.pass(9 * time.Second)
	w.expect("", "keyed")
	w.pass(time.Second)
	w.expect("k2", "keyed")
}

func throttle(t suite.T, h suite.Harness) {
	endpoint, provider := perKey(concurrent("endpoint", 3)), concurrent("provider", 100)
	w := newWorld(t, h, deployment{"a": {endpoint, provider}, "b": {endpoint}})
	w.record(north, "a", "host", "long short late")
	w.expect("long short late")
	w.release(w.job("long"), 3*time.Minute, endpoint)
	w.release(w.job("short"), time.Second, endpoint)
	w.record(south, "b", "host", "paused")
	w.record(south, "b", "other", "free")
	w.expect("free")
	w.complete(w.job("free"))
	w.pass(3*time.Minute - time.Microsecond) // the row of an unused key would have gone by now
	w.expect("")
	w.pass(time.Microsecond)
	w.expect("paused", "b")
	w.complete(w.job("paused"))
	w.expect("long short")

	// Only a lease that holds can pause, and only a limit that exists.
	w.complete(w.job("short"))
	stale := occurrence.ReleaseOccurrence{Scope: north, Lease: w.job("short").lease, Delay: time.Hour, Throttles: endpoint.Name}
	if _, err := w.Store.ReleaseOccurrence(t.Context(), stale); !model.Is[*occurrence.LeaseLostError](err) {
		t.Fatalf("throttle after the job was completed: want a lost lease, got %v", err)
	}
	w.release(w.job("late"), sample.Day, concurrent("unknown", 1))
	w.record(north, "a", "host", "unpaused")
	w.expect("unpaused")
	w.complete(w.job("unpaused"))

	// A limit without keys pauses for all of them, but no longer than MaxThrottle.
	w.release(w.job("long"), sample.Day, provider)
	w.record(south, "a", "other", "capped")
	w.record(south, "b", "host", "unlimited")
	w.expect("unlimited")
	w.complete(w.job("unlimited"))
	w.pass(occurrence.MaxThrottle - time.Microsecond)
	w.expect("")
	w.pass(time.Microsecond)
	w.expect("capped long late")
}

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
