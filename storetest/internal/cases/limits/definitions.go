package limits

import (
	"time"

	"github.com/countersign/countersign/storetest/internal/suite"
)

func bindAllClaims(t suite.T, h suite.Harness) {
	limits := deployment{"a": {concurrent("provider", 3), perKey(concurrent("endpoint", 2))}, "b": nil}
	w := newWorld(t, h, limits)
	w.record(north, "a", "k", "k1 k2 k3")
	bare := withoutLimits(w.request(allQueues, plenty))
	w.claim(withoutLimits(w.request(south, 1))) // both handles see the store without limits
	w.claim(withoutLimits(w.request(south, 1)))
	w.deploy(limits)
	w.expectOf(bare, "k1 k2")

	// They don't run out, and a worker that says nothing about a kind leaves its limits alone.
	w.pass(leaseLength / 2)
	silent := w.request(allQueues, plenty)
	silent.Worker = "worker of another kind"
	delete(silent.Limits, "a")
	w.record(south, "a", "l", "l1 l2")
	w.expectOf(silent, "l1")
	w.expectOf(bare, "")

	w.deploy(deployment{"a": nil, "b": nil})
	w.expectOf(bare, "k3 l2")
}

func followNewestWorker(t suite.T, h suite.Harness) {
	generous, strict := deployment{"a": {concurrent("provider", 3)}}, deployment{"a": {concurrent("provider", 2)}}
	w := newWorld(t, h, generous)
	old := w.request(allQueues, plenty)
	w.expectOf(old, "")
	w.expectOf(old, "") // on both handles
	w.pass(time.Second)
	w.deploy(strict)
	w.record(north, "a", "", "1 2 3 4")
	w.expectOf(old, "1 2")
	for range 4 {
		w.pass(25 * time.Second)
		w.expect("")
		w.expectOf(old, "")
	}

	// The new worker is gone, as after a rollback.
	w.pass(2 * time.Minute)
	w.books.deploy(generous)
	w.expectOf(old, "3")
}

func deployBesideRunningJobs(t suite.T, h suite.Harness) {
	w := newWorld(t, h, deployment{"a": nil, "b": nil})
	w.record(north, "a", "k", "1 2 3")
	w.expect("1 2 3")
	w.record(south, "b", "k", "4 5 6")
	withConcurrency := func(most int) deployment {
		endpoint := perKey(concurrent("endpoint", most))
		return deployment{"a": {endpoint}, "b": {endpoint}}
	}
	w.deploy(withConcurrency(2))
	w.expect("")
	w.complete(w.job("1"))
	w.expect("")
	w.deploy(withConcurrency(3))
	w.expect("4")

	// One place is left for three ended leases. To take it, a claim must void them all.
	w.deploy(withConcurrency(1))
	w.pass(leaseLength)
	w.record(application, "b", "k", "7")
	w.expectOf(w.request(application, plenty), "7")
	for _, name := range []string{"2", "3", "4"} {
		w.renew(w.job(name))
	}
}
