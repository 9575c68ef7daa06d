package limits

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/cases/flows"
	"github.com/countersign/countersign/storetest/internal/model"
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

// configure gives a key its own concurrency, or takes that back with 0.
func (w *world) configure(c counter, concurrency int) {
	w.Helper()
	w.note("configure %+v to %d", c, concurrency)
	req := occurrence.ConfigureLimitKey{EventStore: allQueues.EventStore, Limit: c.limit, Key: c.key, Concurrency: concurrency}
	w.must("configure a key", w.nextHandle().Backend.(occurrence.LimitConfigurer).ConfigureLimitKey(w.Context(), req))
	w.configured[c] = concurrency
	delete(w.isTested, c)
}

// canOverride reports whether package ops can reach the engine, which is the only way to an override.
func (w *world) canOverride() bool {
	_, isComplete := w.Store.Backend.(store.Backend)
	return isComplete && flows.HasFlows(w.Context(), w.Store.Backend)
}

// override is like configure for an operator. Without a key, it changes the whole limit.
func (w *world) override(c counter, concurrency int) {
	w.Helper()
	w.note("override %+v with %d", c, concurrency)
	names := []string{allQueues.EventStore, c.limit}
	if c.key != "" {
		names = append(names, c.key)
	}
	change := ops.LimitsChange{Subject: countersign.NewSubject("limit", names...), Concurrency: concurrency, Reset: concurrency == 0, Operator: "ann", Reason: "a flood"}
	_, err := ops.ChangeLimits(w.Context(), w.nextHandle().Backend.(store.Backend), change)
	w.must("override a limit", err)
	w.overrides[c] = concurrency
	clear(w.isTested)
}

func overrideLimits(t suite.T, h suite.Harness) {
	w := newWorld(t, h, deployment{"a": {perKey(concurrent("endpoint", 1))}})
	if !w.canOverride() {
		t.Logf("not run; missing: %s", suite.NeedFlows)
		return
	}
	endpoint, paid := counter{limit: "endpoint"}, counter{"endpoint", "paid"}
	w.record(north, "a", "paid", numbered("paid", 6))
	w.record(north, "a", "free", numbered("free", 6))
	w.expect("paid1 free1")
	w.override(endpoint, 2)
	w.expect("paid2 free2")
	w.configure(paid, 3)
	w.expect("paid3")
	w.override(paid, 4)
	w.expect("paid4")

	// A deployment ends no override. When an operator does, what lies beneath it holds again.
	w.deploy(deployment{"a": {perKey(concurrent("endpoint", 5))}})
	w.expect("")
	w.override(paid, 0)
	w.complete(w.job("paid1"))
	w.override(endpoint, 0)
	w.expect("free3 free4 free5")
}

func forgetEventStore(t suite.T, h suite.Harness) {
	w := newWorld(t, h, deployment{"a": {perKey(concurrent("endpoint", 1))}})
	w.record(north, "a", "paid", "paid1")
	w.expect("paid1")
	configure := func(eventStore, limit string) error {
		req := occurrence.ConfigureLimitKey{EventStore: eventStore, Limit: limit, Key: "paid", Concurrency: 2}
		return w.Store.Backend.(occurrence.LimitConfigurer).ConfigureLimitKey(w.Context(), req)
	}
	if err := configure("", "endpoint"); !errors.Is(err, countersign.ErrMalformed) {
		w.failf("a request without an event store, for a limit that only another one has: want a malformed request, got %v", err)
	}
	w.must("configure a limit that no worker has stored yet", configure("", "unknown"))
	w.must("configure in the default event store by its name", configure(countersign.DefaultScope().EventStore, "endpoint"))
}

func configureKeys(t suite.T, h suite.Harness) {
	w := newWorld(t, h, deployment{"a": {perKey(concurrent("endpoint", 1))}})
	paid := counter{"endpoint", "paid"}
	w.configure(paid, 3) // before any worker has run
	w.record(north, "a", "paid", numbered("paid", 9))
	w.record(north, "a", "free", numbered("free", 3))
	w.complete(w.expectCount(3 + 1)...)

	// The values outlast a deployment, and the time after which an unused key is forgotten.
	w.pass(time.Hour)
	w.deploy(deployment{"a": {perKey(concurrent("endpoint", 2))}})
	w.expect("paid4 paid5 paid6 free2 free3")
	w.configure(paid, 4)
	w.expect("paid7")

	// Jobs that run keep their places.
	w.configure(paid, 0)
	w.complete(w.job("paid4"), w.job("paid5"))
	w.expect("")
	w.complete(w.job("paid6"))
	w.expect("paid8")
	if !w.CanTest(suite.NeedTransactions) {
		return
	}
	for _, end := range []error{model.ErrBody, nil} {
		err := w.Store.Backend.(store.Transactor).Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
			configurer, ok := tx.(occurrence.LimitConfigurer)
			if !ok { // a backend's transactions need not have its optional interfaces
				return errors.ErrUnsupported
			}
			req := occurrence.ConfigureLimitKey{EventStore: allQueues.EventStore, Limit: paid.limit, Key: paid.key, Concurrency: 3}
			if err := configurer.ConfigureLimitKey(ctx, req); err != nil {
				return err
			}
			return end
		})
		switch {
		case errors.Is(err, errors.ErrUnsupported):
			return
		case !errors.Is(err, end):
			w.failf("configure a key in a transaction: %v", err)
		case end == nil:
			w.configured[paid] = 3
		}
		w.drain(w.request(allQueues, plenty))
	}
}
