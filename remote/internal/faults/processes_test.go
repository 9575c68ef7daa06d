//go:build unix

package faults

import (
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote/internal/cluster"
)

// These rows strike the processes of workers and servers.

func killedWorker(r *trial) {
	w := r.startWorker(plan{JSON: true})
	r.work("done")
	r.hold("a", "b")
	r.startRival(0)
	r.killAndAwaitTakeover(w, "a")
	r.finish("a", 2)
	r.finish("b", 2)
}

// killAndAwaitTakeover compares the kill with the time at which the store has granted the next lease. They share the machine's clock.
func (r *trial) killAndAwaitTakeover(w *cluster.Process, job string) {
	const promised = 10 * time.Second
	r.kill(w)
	killedAt := time.Now()
	r.awaitEntry(began, job, 2)
	took := r.read(job).ClaimedAt.Sub(killedAt)
	r.check(surprise, took <= promised, "%s was taken over after %v", job, took)
}

// terminatedWorker has room for two jobs. One ends in time, one must be given back, and the third must not be claimed.
func terminatedWorker(r *trial) {
	w := r.startWorker(plan{Concurrency: 2, StopTimeout: 5})
	r.hold("short", "long")
	r.record("waiting")
	r.watch(time.Second)
	r.check(defect, r.read("waiting").Epoch == 0, "the worker has claimed a job for which it has no room")

	r.allowEnd(w)
	r.mayStop["long"] = true
	w.Signal(syscall.SIGTERM)
	r.watch(time.Second)
	r.finish("short", 1)
	r.awaitExit(w)
	r.check(defect, len(r.books.find(stopped, "long")) == 1, "the worker has ended without stopping its handler")
	r.check(surprise, r.read("long").State == occurrence.Waiting, "the worker has not given its job back")
	r.check(surprise, r.read("waiting").Epoch == 0, "the worker has claimed a job after SIGTERM")

	r.startRival(0)
	r.finish("long", 1)
	r.finish("waiting", 1)
}

// terminatedDuringClaim never delivers the reply, so the worker must ask which jobs it has.
func terminatedDuringClaim(r *trial) {
	held := r.proxy.catch(claim, mishap{until: make(chan struct{})})
	r.record("a")
	w := r.startWorker(plan{})
	r.await("the job is claimed", held.hasSprung.Load)
	r.terminate(w)
	r.startRival(0)
	r.finish("a", 1)
}

// frozenWorker loses a lease without a chance to notice. When it wakes, it must stop the handler, say so, and leave the job alone.
func frozenWorker(r *trial) {
	w := r.startWorker(plan{Lease: 4, Concurrency: 1}) // or its waiting claim could take the job again
	r.hold("a")
	r.freeze(w)
	r.startRival(0)
	r.awaitEntry(began, "a", 2)
	r.mayStop["a"] = true
	w.Signal(syscall.SIGCONT)
	r.awaitEntry(stopped, "a", 1)
	r.await("the worker logs the lost lease", func() bool { return regexp.MustCompile(`\blease`).MatchString(w.Log()) })
	r.terminate(w)
	r.finish("a", 2)
	r.check(surprise, len(r.books.find(began, "a")) == 2, "the late worker has disturbed its successor")
}

// pausedWorker stands still for longer than it trusts a message, as when a handler holds the GIL or blocks the event loop. Its stream
// stays open, so it has lost nothing.
func pausedWorker(r *trial) {
	w := r.startWorker(plan{})
	r.hold("a", "neighbour")
	w.Signal(syscall.SIGSTOP)
	r.watch(pastExpiry)
	w.Signal(syscall.SIGCONT)
	r.work("next")
	r.checkKept("a")
	r.finish("a", 1)
	r.finish("neighbour", 1)
}

// startDirect starts a worker without the proxy, so its connections are refused while the server is down.
func (r *trial) startDirect() {
	r.startWorker(plan{URL: "http://" + r.Servers[0].Address})
}

// killedServer can't tell its worker that it will end no lease. One handler ends while the server is away, and one must be stopped.
func killedServer(r *trial) {
	r.startDirect()
	r.hold("short", "long")
	r.mayStop["long"] = true
	r.KillServer(0)
	r.order("short", completed)
	r.awaitEntry(stopped, "long", 1)
	r.StartServer(0)
	r.checkAttempts("short", 1)
	r.finish("long", 1)
}

// stoppedServer has said that it stops, so its worker relies on its leases.
func stoppedServer(r *trial) {
	r.startDirect()
	r.hold("short", "long")
	r.StopServer(0)
	r.order("short", completed)
	r.watch(pastExpiry)
	r.StartServer(0)
	r.checkAttempts("short", 1)
	r.work("next")
	r.finish("long", 1)
}

// stoppedServerOfFrozenWorker must expire nobody. A worker that attends again would hide an expiry.
func stoppedServerOfFrozenWorker(r *trial) {
	w := r.startWorker(plan{})
	r.hold("a")
	r.StartServer(1)
	r.startRival(1)
	r.freeze(w)
	r.StopServer(0)
	r.StartServer(0)
	r.watch(pastExpiry)
	r.checkKept("a")
	r.mayStop["a"] = true
	w.Signal(syscall.SIGCONT)
	r.finish("a", 1)
}

// movedWorker has to attend the other server for three reasons, and keeps its job. In the end, its death must still be noticed.
func movedWorker(r *trial) {
	r.StartServer(1)
	w := r.startWorker(plan{})
	r.hold("a")
	from := 0
	for _, strike := range []func(server int){
		r.KillServer,
		r.StopServer,
		func(int) { r.cutStream() }, // the server lives, and tries to expire the worker
	} {
		r.proxy.route(r.Servers[1-from].Address)
		r.reattend(func() { strike(from) })
		if r.Servers[from].HasEnded() {
			r.StartServer(from)
		}
		r.watch(pastExpiry)
		r.checkKept("a")
		from = 1 - from
	}
	r.startRival(0)
	r.killAndAwaitTakeover(w, "a")
	r.finish("a", 2)
}

func wrongToken(r *trial) {
	r.record("a")
	w := r.startWorker(plan{Token: "not-the-token-of-the-server"})
	r.allowEnd(w)
	r.await("the worker has ended", w.HasEnded)
	r.check(defect, w.State() == "exit status 1", "the worker has ended with %s", w.State())
	r.check(defect, strings.Contains(w.Log(), "token"), "the worker does not say that its token is wrong")
	r.check(defect, !strings.Contains(w.Log(), "not-the-token"), "the worker has logged its token")
	r.startRival(0)
	r.finish("a", 1)
}
