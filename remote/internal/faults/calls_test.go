//go:build unix

package faults

import (
	"net/http"
	"slices"
	"time"
)

// These rows strike single calls.

// shortLease is renewed every few seconds, and has time for a second try after a renewal that gets no answer.
const shortLease = 9

func atCapabilities(m mishap) func(*trial) {
	return func(r *trial) {
		r.proxy.catch(capabilities, m)
		r.startWorker(plan{})
		r.work("a")
	}
}

// atAttend strikes the first stream. It must neither cost a later handler its lease, nor make the worker distrust the next stream.
func atAttend(m mishap) func(*trial) {
	return func(r *trial) {
		r.proxy.catch(attend, m)
		r.startWorker(plan{})
		r.hold("a")
		r.watch(pastExpiry)
		r.checkKept("a")
		r.finish("a", 1)
	}
}

// lostNextAttend leaves the worker enough of its three seconds for a further stream.
func lostNextAttend(r *trial) {
	r.startWorker(plan{})
	r.hold("a")
	r.startRival(0)
	r.proxy.catch(attend, lost)
	r.reattend(r.cutStream)
	r.watch(pastExpiry)
	r.checkKept("a")
	r.finish("a", 1)
}

// slowNextAttend lets the worker's trust run out. The server has stored the stream, so the job must cost no attempt.
func slowNextAttend(r *trial) {
	r.startWorker(plan{})
	r.hold("a")
	r.proxy.catch(attend, slow)
	r.mayStop["a"] = true
	r.reattend(r.cutStream)
	r.finish("a", 1)
}

func atClaim(m mishap) func(*trial) {
	return func(r *trial) {
		r.proxy.catch(claim, m)
		r.startWorker(plan{})
		r.work("a")
	}
}

// claimPastLease delivers a job that another worker runs by then.
func claimPastLease(r *trial) {
	deliver := make(chan struct{})
	held := r.proxy.catch(claim, mishap{until: deliver})
	r.record("a")
	r.startWorker(plan{Lease: 3})
	r.await("the job is claimed", held.hasSprung.Load)
	r.startRival(0)
	r.awaitEntry(began, "a", 1)
	r.check(surprise, !held.isOver.Load(), "the worker has not waited for the reply")
	claims := r.proxy.countAnswers(claim)
	close(deliver)
	r.await("the worker has the reply", func() bool { return r.proxy.countAnswers(claim) > claims })
	r.watch(2 * time.Second)
	r.finish("a", 2)
}

func atListLeases(m mishap) func(*trial) {
	return func(r *trial) {
		r.proxy.catch(listLeases, m)
		atClaim(lost)(r)
	}
}

func atRenew(m mishap) func(*trial) {
	return func(r *trial) {
		caught := r.proxy.catch(renew, m)
		r.startWorker(plan{Lease: shortLease})
		r.hold("a")
		r.startRival(0)
		r.awaitTrap(caught)
		r.await("the lease is renewed again", func() bool { return r.proxy.countAnswers(renew) > 0 })
		r.checkKept("a")
		r.finish("a", 1)
	}
}

// settlements have the order that leads to each call, and the attempts that the job has cost in the end.
var settlements = map[call]struct {
	order    event
	attempts int
}{
	complete: {completed, 1},
	fail:     {failed, 2},
	release:  {postponed, 1},
}

// atSettlement lets the job's next run begin while the worker may still repeat the call, which must not end that run.
func atSettlement(c call, m mishap) func(*trial) {
	return func(r *trial) {
		caught := r.proxy.catch(c, m)
		r.startWorker(plan{})
		r.hold("a")
		r.order("a", settlements[c].order)
		r.awaitTrap(caught)
		r.await("the worker has an answer to "+string(c), func() bool { return r.proxy.countAnswers(c) > 0 })
		r.work("b")
		r.finish("a", settlements[c].attempts)
	}
}

var allCalls = []call{capabilities, attend, claim, listLeases, renew, complete, fail, release}

// atSeveral strikes the first call of each of these kinds, and gives the worker a reason for each.
func atSeveral(m mishap, calls ...call) func(*trial) {
	return func(r *trial) {
		for _, c := range calls {
			r.proxy.catch(c, m)
		}
		var p plan
		if slices.Contains(calls, renew) {
			p.Lease = shortLease
		}
		r.record("a", "b", "c")
		r.startWorker(p)
		for _, job := range r.jobs {
			r.awaitEntry(began, job, 1)
		}
		if slices.Contains(calls, renew) {
			r.await("the leases are renewed", func() bool { return r.proxy.countAnswers(renew) >= len(r.jobs) })
		}
		r.order("a", completed)
		r.order("b", failed)
		r.order("c", postponed)
		r.awaitEntry(began, "b", 2)
		attempt := r.awaitEntry(began, "c", 2).attempt
		r.check(surprise, attempt == 1, "c has lost an attempt, although it was only postponed")
		for _, t := range r.proxy.traps {
			r.awaitTrap(t)
		}
		// After a lost reply the store has the outcome, so only the proxy can tell that the worker has repeated the call.
		r.await("each settlement has an answer", func() bool { return r.proxy.countAnswers(complete) > 0 && r.proxy.countAnswers(fail) > 0 })
		r.checkAttempts("a", 1)
		r.finish("b", 2)
		r.finish("c", 1)
	}
}

// inventedStatus answers the first call of each kind, which therefore reaches no server. A worker that takes the answer for a refusal
// or for a success ends, stops a handler, or never stores an outcome.
func inventedStatus(status int) func(*trial) { return atSeveral(mishap{status: status}, allCalls...) }

// failedRenewals keeps the stream healthy, so only the worker's own clock can tell it that the lease ends.
func failedRenewals(r *trial) {
	r.proxy.set(&trap{call: renew, mishap: mishap{status: http.StatusBadGateway}, isLasting: true})
	r.startWorker(plan{Lease: shortLease, Concurrency: 1})
	r.hold("a")
	r.startRival(0)
	r.mayStop["a"] = true
	r.awaitEntry(stopped, "a", 1)
	r.order("a", completed)
}
