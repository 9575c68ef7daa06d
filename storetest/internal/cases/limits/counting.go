package limits

import (
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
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
