//go:build unix

package faults

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote/internal/cluster"
	"github.com/stretchr/testify/require"
)

const (
	poll = 50 * time.Millisecond

	// pastExpiry is how long a row watches that nothing happens. By then a worker's trust has ended, and a server has acted on a
	// broken stream. A slow machine makes this check weaker, and can't make it fail.
	pastExpiry = 7 * time.Second

	// longLease is the lease unless a row is about leases. It outlasts the test's patience, so its end can't hide a fault.
	longLease = int(occurrence.MaxLease / time.Second)
)

// A trial is one run of a cell. Its methods end it with a [failure] if something is wrong. Only the test's goroutine may call them.
type trial struct {
	*cluster.Cluster
	cell
	t *testing.T

	proxy  *proxy
	books  books
	orders string // the folder

	jobs    []string
	workers []*cluster.Process // that must not end by themselves
	mayStop map[string]bool    // the jobs whose handlers a worker has a reason to stop

	balancer *cluster.Process // nginx, HAProxy or nil

	hasStarted func() // lets another cell start its processes
}

// A failure is the panic that ends a trial.
type failure struct {
	severity severity
	message  string
	evidence string // the books and the logs
}

// A severity says whether a slow machine can be to blame.
type severity int

const (
	// A surprise is allowed if a process or the database was slow: a handler that is stopped, or an attempt that is lost.
	surprise severity = iota
	// A defect is anything else. Its only excuse is a process that has stood still for a second, such as while it should stop a handler.
	defect
)

func (r *trial) check(s severity, holds bool, format string, args ...any) {
	if !holds {
		panic(&failure{severity: s, message: fmt.Sprintf(format, args...)})
	}
}

// run plays the cell's row, and closes the books.
func (r *trial) run() (f *failure) {
	defer func() {
		switch recovered := recover().(type) {
		case nil:
		case *failure:
			f = recovered
			f.evidence = "the books:\n" + r.books.text() + r.Logs()
		default:
			panic(recovered)
		}
	}()
	r.row.play(r)
	for _, job := range r.jobs {
		r.awaitEnd(job)
	}
	for _, w := range slices.Backward(slices.Clone(r.workers)) {
		r.terminate(w)
	}
	r.inspect()
	for _, t := range r.proxy.traps {
		r.check(defect, t.hasSprung.Load(), "no call of %s has met its fault", t.call)
	}
	otherVersion := 3 - r.httpVersion
	r.check(defect, !r.proxy.hasSpoken(otherVersion), "the worker has spoken HTTP/%d", otherVersion)
	return nil
}

func (r *trial) stop() {
	if r.balancer != nil {
		r.balancer.End(syscall.SIGTERM) // SIGKILL would leave nginx's children behind
	}
	r.Stop()
	r.proxy.stop()
}

// inspect checks what must hold at all times.
func (r *trial) inspect() {
	entries := r.books.read()
	broken := audit(entries)
	r.check(defect, broken == "", "%s", broken)
	for _, e := range entries {
		r.check(surprise, e.event != stopped || r.mayStop[e.job], "%s has stopped the handler of %s", e.worker, e.job)
	}
	for _, w := range r.workers {
		if w.HasEnded() {
			r.check(defect, false, "%s has ended by itself, with %s", w.Name, w.State())
		}
	}
}

// await polls until something has happened.
func (r *trial) await(what string, hasHappened func() bool) {
	for since := time.Now(); !hasHappened(); time.Sleep(poll) {
		r.inspect()
		r.check(defect, time.Since(since) < *patience, "waited in vain until %s", what)
	}
	r.inspect()
}

// watch lets time pass, in which nothing may go wrong.
func (r *trial) watch(d time.Duration) {
	time.Sleep(d)
	r.inspect()
}

// startWorker starts the worker under test. The plan can leave any field out.
func (r *trial) startWorker(p plan) *cluster.Process {
	p.Name = cmp.Or(p.Name, "worker")
	p.URL = cmp.Or(p.URL, r.proxy.front.URL)
	p.HTTP2 = r.httpVersion == 2
	p.GRPC = r.language.isGRPC
	p.JSON = p.JSON && !p.GRPC
	p.Mistake = r.mistake
	return r.start(r.language, p)
}

// startRival starts a Go worker with a direct connection, which takes any job that the worker under test loses.
func (r *trial) startRival(server int) *cluster.Process {
	return r.start(goWorker, plan{Name: "rival", URL: "http://" + r.Servers[server].Address, JSON: true})
}

func (r *trial) start(l language, p plan) *cluster.Process {
	p.Token = cmp.Or(p.Token, cluster.Token)
	p.Concurrency = cmp.Or(p.Concurrency, 8)
	p.Lease = cmp.Or(p.Lease, longLease)
	p.Timeout = cmp.Or(p.Timeout, longLease)
	p.StopTimeout = cmp.Or(p.StopTimeout, 10)
	text, err := json.Marshal(p)
	require.NoError(r.t, err)
	cmd := exec.CommandContext(r.t.Context(), l.command[0], l.command[1:]...)
	cmd.Env = append(os.Environ(), planVariable+"="+string(text))
	cmd.Stdout = r.books.file
	w := r.Start(p.Name, cmd)
	r.await(p.Name+" is ready", func() bool {
		hasEnded := w.HasEnded()
		isReady := slices.Contains(r.books.read(), entry{event: ready, worker: p.Name, job: "-"})
		r.check(defect, isReady || !hasEnded, "%s does not start", p.Name)
		return isReady
	})
	r.hasStarted()
	r.workers = append(r.workers, w)
	return w
}

// allowEnd says that a worker has a reason to end.
func (r *trial) allowEnd(w *cluster.Process) {
	r.workers = slices.DeleteFunc(r.workers, func(other *cluster.Process) bool { return other == w })
}

func (r *trial) kill(w *cluster.Process) {
	r.allowEnd(w)
	r.books.write(entry{event: halted, worker: w.Name, job: "-"})
	r.Kill(w)
}

func (r *trial) freeze(w *cluster.Process) {
	r.books.write(entry{event: halted, worker: w.Name, job: "-"})
	w.Signal(syscall.SIGSTOP)
}

func (r *trial) terminate(w *cluster.Process) {
	r.allowEnd(w)
	w.Signal(syscall.SIGTERM)
	r.awaitExit(w)
}

func (r *trial) awaitExit(w *cluster.Process) {
	r.await(w.Name+" has ended", w.HasEnded)
	r.check(defect, w.State() == cluster.Succeeded, "%s has ended with %s", w.Name, w.State())
}

// record records jobs. The test reaches the database without a server.
func (r *trial) record(jobs ...string) {
	for _, job := range jobs {
		_, err := obeyOrders.Record(r.t.Context(), r.DB, filepath.Join(r.orders, job), &occurrence.RecordOptions{ID: job})
		require.NoError(r.t, err)
		r.jobs = append(r.jobs, job)
	}
}

func idOf(job string) string { return occurrence.ID(countersign.DefaultScope(), jobKind, job) }

func (r *trial) read(job string) occurrence.Occurrence {
	stored, err := r.DB.ReadOccurrence(r.t.Context(), occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: idOf(job)})
	require.NoError(r.t, err)
	return stored
}

// order tells the job's handler how to end, or its next one if none runs.
func (r *trial) order(job string, end event) {
	path := filepath.Join(r.orders, job)
	require.NoError(r.t, os.WriteFile(path+".new", []byte(end), 0o600))
	require.NoError(r.t, os.Rename(path+".new", path))
}

// awaitEntry returns the nth entry of a job that has an event, counted from 1.
func (r *trial) awaitEntry(what event, job string, n int) entry {
	r.await(fmt.Sprintf("the books have %q %d times for %s", what, n, job), func() bool { return len(r.books.find(what, job)) >= n })
	return r.books.find(what, job)[n-1]
}

// awaitEnd returns a job that the store has finished with. It is lost unless a handler has completed it, or the test has cancelled it.
func (r *trial) awaitEnd(job string) occurrence.Occurrence {
	r.await(job+" has ended in the store", func() bool { return !r.read(job).EndedAt.IsZero() })
	stored := r.read(job)
	isDone := stored.State == occurrence.Completed && len(r.books.find(completed, job)) > 0
	r.check(defect, isDone || stored.State == occurrence.Cancelled, "%s is lost: it is %s, and no handler has completed it", job, stored.State)
	return stored
}

// hold records jobs, and returns when their handlers run.
func (r *trial) hold(jobs ...string) {
	r.record(jobs...)
	for _, job := range jobs {
		r.awaitEntry(began, job, 1)
	}
}

// finish lets a job complete, and checks how many attempts it has cost.
func (r *trial) finish(job string, attempts int) {
	r.order(job, completed)
	r.checkAttempts(job, attempts)
}

func (r *trial) checkAttempts(job string, attempts int) {
	stored := r.awaitEnd(job)
	r.check(surprise, stored.Attempt == attempts, "%s has cost %d attempts instead of %d", job, stored.Attempt, attempts)
}

// work shows that a worker still gets jobs and completes them.
func (r *trial) work(job string) {
	r.record(job)
	r.finish(job, 1)
}

// checkKept checks that a job is still in its first lease, and that nothing has shortened that.
func (r *trial) checkKept(job string) {
	stored := r.read(job)
	isKept := stored.State == occurrence.InProgress && stored.Epoch == 1 && time.Now().Before(stored.LeaseUntil)
	r.check(surprise, isKept, "%s is %s in epoch %d until %v", job, stored.State, stored.Epoch, stored.LeaseUntil)
}

// awaitTrap returns when the mishap is over.
func (r *trial) awaitTrap(t *trap) {
	r.await(fmt.Sprintf("a call of %s has met its fault", t.call), t.isOver.Load)
}

// reattend returns when a server has answered a new Attend, for which strike has given the reason.
func (r *trial) reattend(strike func()) {
	before := r.proxy.countAnswers(attend)
	strike()
	r.await("the worker attends again", func() bool { return r.proxy.countAnswers(attend) > before })
}

func (r *trial) cutStream() {
	r.check(surprise, r.proxy.cut(attend) > 0, "the worker has no stream")
}
