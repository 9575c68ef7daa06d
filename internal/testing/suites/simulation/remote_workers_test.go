package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
)

const (
	remoteJobs  = 4
	remoteLease = 10 * pause // so that nearly every takeover is that of an expiry

	streamTimeout = 300 * time.Millisecond // after which a worker gives up a stream that has not begun
	patience      = time.Second            // for how long after a break its handler goes on
	grace         = 2 * time.Second        // for how long after a break a server waits
)

var (
	remoteQueue = countersign.Application("remote")
	render      = occurrence.Define[int]("render", occurrence.JobOptions{})
)

// A remoteWorker is outside of all processes, which are its servers. Its streams keep breaking, and each goes to any server. No server
// may end the lease of a job that it still runs, and the last stream's server must end those that it has left.
type remoteWorker struct {
	name string

	mu        sync.Mutex
	hasStream bool               // one is open, or being opened
	streams   int                // that it has asked for
	brokeAt   time.Time          // zero while a stream is open
	job       occurrence.Claimed // zero if it has none
}

func (w *world) hasRemoteWorkers() bool { return w.seed%8 == 3 && !w.serves() }

func (r *remoteWorker) change(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

// running returns the job whose handler has not been stopped.
func (r *remoteWorker) running() (job occurrence.Claimed, ok bool) {
	r.change(func() {
		isCutOff := !r.brokeAt.IsZero() && time.Since(r.brokeAt) > patience
		if isCutOff || time.Since(r.job.AskedAt) >= remoteLease {
			r.job = occurrence.Claimed{}
		}
		job = r.job
	})
	return job, job.ID != ""
}

func (w *world) recordRemoteJobs(ctx context.Context) {
	w.remotes = []*remoteWorker{{name: "first"}, {name: "second"}}
	for n := range remoteJobs {
		if _, err := render.Record(ctx, w.db, n, &occurrence.RecordOptions{Scope: remoteQueue, ID: fmt.Sprint(n)}); err != nil {
			w.fail("%v", err)
		}
	}
}

// serveRemoteWorkers takes the next stream of each worker that has none, from time to time.
func (w *world) serveRemoteWorkers(ctx context.Context, wg *sync.WaitGroup, p *process) {
	workers, _ := port.WorkersOf(p.Store)
	for _, r := range w.remotes {
		topic := p.name + " for " + r.name
		wg.Go(func() {
			for runner.Sleep(ctx, time.Duration(1+w.roll(topic, int(4*patience)))) == nil && w.unfinishedRemoteJobs(ctx) != "" {
				stream := 0
				r.change(func() {
					if !r.hasStream {
						r.hasStream = true
						r.streams++
						stream = r.streams
					}
				})
				if stream > 0 {
					serving := w.named(ctx, fmt.Sprint(topic, " ", stream))
					wg.Go(func() { w.serveStream(serving, p, workers, r, stream) })
				}
			}
		})
	}
}

func (w *world) serveStream(ctx context.Context, p *process, workers registry.Workers, r *remoteWorker, stream int) {
	a := registry.Attendance{Scope: remoteQueue, Worker: r.name, ID: fmt.Sprint(stream), SentAt: time.Now(), Process: r.name}
	givenUp := time.AfterFunc(streamTimeout, func() { r.change(func() { r.hasStream = false }) })
	err := workers.Attend(ctx, a)
	if givenUp.Stop() {
		if err == nil {
			w.workRemotely(ctx, p, r)
		}
		r.change(func() { r.hasStream = false })
	}
	isStored := err == nil

	for runner.Sleep(ctx, grace) == nil {
		_, err := workers.ExpireAbsent(ctx, a)
		w.checkRemoteLeases(r, stream, isStored && err == nil)
		if err == nil || errors.Is(err, countersign.ErrClosed) {
			return
		}
	}
}

// workRemotely is what a worker does while one stream is open. As long as there are faults, many jobs outlast their stream.
func (w *world) workRemotely(ctx context.Context, p *process, r *remoteWorker) {
	_, isRunning := r.running()
	r.change(func() { r.brokeAt = time.Time{} })
	defer r.change(func() { r.brokeAt = time.Now() })
	if !isRunning {
		limits := map[string]occurrence.Definition{render.Trigger(): {AttemptLimit: 1000}}
		claimed, _ := p.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{
			Scope: remoteQueue, Worker: r.name, Triggers: []string{render.Trigger()}, Definitions: limits, Lease: remoteLease,
		})
		for _, job := range claimed {
			r.change(func() { r.job = job })
		}
	}
	_ = runner.Sleep(ctx, time.Duration(w.roll(r.name, int(grace))))
	if job, isRunning := r.running(); isRunning && (w.calm.Load() || w.roll(r.name, 4) == 0) {
		r.change(func() { r.job = occurrence.Claimed{} })
		_, _ = p.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: remoteQueue, Lease: job.Lease})
	}
}

// checkRemoteLeases follows each expiry. isExpired says that both the stream and its expiry are known to have been committed.
func (w *world) checkRemoteLeases(r *remoteWorker, stream int, isExpired bool) {
	page, err := w.db.ListOccurrences(context.Background(), occurrence.ListOccurrences{Scope: remoteQueue})
	if err != nil {
		w.fail("%v", err)
	}
	own, isRunning := r.running()
	var isLast bool
	r.change(func() { isLast = stream == r.streams })
	for _, job := range page.Occurrences {
		isLeased := job.State == occurrence.InProgress && job.Worker == r.name && job.LeaseUntil.After(w.clock().Now())
		if isRunning && job.ID == own.ID && !isLeased {
			w.fail("worker %s runs job %s, and has lost its lease", r.name, job.IdempotencyID)
		}
		if isLast && isExpired && isLeased {
			w.fail("worker %s is absent, and keeps job %s", r.name, job.IdempotencyID)
		}
	}
}

// unfinishedRemoteJobs says what is still to do, or returns "".
func (w *world) unfinishedRemoteJobs(ctx context.Context) string {
	if status, err := w.db.ReadQueue(ctx, remoteQueue); err != nil || slices.ContainsFunc(status, hasWork) {
		return "the jobs of remote workers are waiting"
	}
	return ""
}

// areWorkers reports whether some rows are those of remote workers.
func areWorkers(t *driver.Table, rows driver.Rows) bool {
	return t.Name == "store" && rows.Len() > 0 && strings.HasPrefix(rows.Values[0].(string), "workers/")
}
