package server

import (
	"context"
	"slices"
	"sync"

	"github.com/countersign/countersign/internal/registry"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
)

// maxCancellations always fit into one message.
const maxCancellations = 1_000

// A watcher looks for the cancelled jobs of an event store, for all Attend streams of the server.
type watcher struct {
	workers    registry.Workers
	eventStore string

	mu      sync.Mutex
	latest  map[string][]registry.CancelledJob // what the last look has found, by worker
	inboxes map[*inbox]struct{}
}

// An inbox has the cancellations of one stream. Its lists are under the watcher's lock.
type inbox struct {
	watcher    *watcher
	attendance registry.Attendance
	woken      chan struct{}

	known  map[registry.CancelledJob]bool // what the last look has found for this stream
	unsent []registry.CancelledJob
}

// watchCancellations returns the inbox of a stream, which has what was found before. Call leave when the stream has ended.
func (s *Server) watchCancellations(a registry.Attendance) (_ *inbox, leave func()) {
	w, leaveWatcher := s.watchers.join(s, a.Scope.EventStore, func() *watcher {
		return &watcher{workers: s.db.workers, eventStore: a.Scope.EventStore, inboxes: map[*inbox]struct{}{}}
	})
	in := &inbox{watcher: w, attendance: a, woken: make(chan struct{}, 1)}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.inboxes[in] = struct{}{}
	in.update(w.latest[a.Worker])
	return in, func() {
		w.mu.Lock()
		delete(w.inboxes, in)
		w.mu.Unlock()
		leaveWatcher()
	}
}

func (w *watcher) run(ctx context.Context) {
	w.workers.WatchCancellations(ctx, w.eventStore, w.deliver)
}

// deliver takes the result of a look. It never waits for a stream.
func (w *watcher) deliver(found []registry.CancelledJob) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.latest = map[string][]registry.CancelledJob{}
	for _, job := range found {
		w.latest[job.Worker] = append(w.latest[job.Worker], job)
	}
	for in := range w.inboxes {
		in.update(w.latest[in.attendance.Worker])
		if len(in.unsent) > 0 {
			in.wake()
		}
	}
}

// update takes the cancelled jobs of all workers with the stream's name. Another tenant can have a worker of the same name.
func (in *inbox) update(jobs []registry.CancelledJob) {
	before := in.known
	in.known = nil
	for _, job := range jobs {
		if !covers(in.attendance.Scope, job.Scope) {
			continue
		}
		if in.known == nil {
			in.known = map[registry.CancelledJob]bool{}
		}
		in.known[job] = true
		if !before[job] {
			in.unsent = append(in.unsent, job)
		}
	}
}

// wake makes the stream send its next message.
func (in *inbox) wake() {
	select {
	case in.woken <- struct{}{}:
	default:
	}
}

// take returns the next cancellations that were not sent yet.
func (in *inbox) take() []*pb.CancelledOccurrence {
	in.watcher.mu.Lock()
	defer in.watcher.mu.Unlock()
	var taken []*pb.CancelledOccurrence
	for _, job := range in.unsent[:min(len(in.unsent), maxCancellations)] {
		taken = append(taken, &pb.CancelledOccurrence{Scope: wire.EncodeScope(job.Scope), Id: job.ID, Number: job.Number})
	}
	in.unsent = slices.Delete(in.unsent, 0, len(taken))
	if len(in.unsent) > 0 {
		in.wake()
	}
	return taken
}
