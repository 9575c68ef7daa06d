package workers

import (
	"slices"
	"time"

	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/store/engine/internal/presence"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A worker's leases end early only when the last stream of its name departs. So its row lists the streams, and these rules change the
// list. A stream that stays there for too long is harmless, because then each lease lasts as long as it was granted. That happens
// if its server dies, unless the worker says which process it is.

const (
	mostStreams = 16                           // that a row lists
	streamLife  = 3 * registry.ConfirmInterval // a stream that is not confirmed for so long is that of a dead server
)

// withArrival returns the row of a worker with a new stream.
func withArrival(w schema.Worker, a registry.Attendance, now time.Time) schema.Worker {
	earlier := indexOfProcess(w.Streams, a.Process)
	hasStopped := earlier >= 0 && w.Streams[earlier].HasStopped // a process attends until its handlers have finished
	streams := slices.DeleteFunc(slices.Clone(w.Streams), func(s schema.WorkerStream) bool {
		isReplaced := s.ID == a.ID || (a.Process != "" && s.Process == a.Process)
		return isReplaced || s.HasLeft || isDead(s, now)
	})
	w = w.Seen(a.Scope, a.Worker, now)
	if len(streams) >= mostStreams { // the two oldest become one, which never departs
		streams = streams[1:]
		streams[0] = schema.WorkerStream{SeenAt: w.SeenAt}
	}
	streams = append(streams, schema.WorkerStream{
		ID: a.ID, Process: a.Process, SeenAt: w.SeenAt, HasStopped: hasStopped, Origin: schema.Origin(a.Origin),
	})
	w.Streams = streams
	w.Stream = a.ID
	w.SentAt = a.SentAt.UTC()
	w.Since = w.SeenAt
	return w
}

// withConfirmation returns the row of a worker whose stream is still open. ok is false if the row does not have that stream.
func withConfirmation(w schema.Worker, a registry.Attendance, now time.Time) (_ schema.Worker, ok bool) {
	streams := slices.Clone(w.Streams)
	i := indexOfStream(streams, a.ID)
	if i >= 0 && a.Duty != nil {
		streams[i].Duty = &presence.Encode(*a.Duty)[0]
	}
	if i < 0 {
		i = indexOfStream(streams, "")
	}
	if i < 0 {
		return w, false
	}
	w = w.Seen(a.Scope, a.Worker, now)
	streams[i].SeenAt = w.SeenAt
	w.Streams = streams
	return w, true
}

// withStop returns the row of a worker after one of its processes has announced its stop.
func withStop(w schema.Worker, process string) (_ schema.Worker, isChanged bool) {
	i := indexOfProcess(w.Streams, process)
	if i < 0 || w.Streams[i].HasStopped {
		return w, false
	}
	w.Streams = slices.Clone(w.Streams)
	w.Streams[i].HasStopped = true
	return w, true
}

// withDeparture returns the row of a worker after the end of a stream. If that has no Streams, the worker is absent. isLeaving says
// that the stream's server stops.
func withDeparture(w schema.Worker, id string, isLeaving bool, now time.Time) (_ schema.Worker, isFound bool) {
	streams := slices.Clone(w.Streams)
	i := indexOfStream(streams, id)
	switch {
	case i < 0:
		return w, false
	case isLeaving && i == len(streams)-1:
		streams[i].HasLeft = true
	case isLeaving:
		streams = slices.Delete(streams, i, i+1)
	default:
		streams = slices.DeleteFunc(streams, func(s schema.WorkerStream) bool { return s.ID == id || isDead(s, now) })
	}
	w.Streams = streams
	if len(streams) > 0 && streams[len(streams)-1].ID != "" {
		w.Stream = streams[len(streams)-1].ID
	}
	return w, true
}

func indexOfStream(streams []schema.WorkerStream, id string) int {
	return slices.IndexFunc(streams, func(s schema.WorkerStream) bool { return s.ID == id })
}

// indexOfProcess returns -1 for an empty process, which is that of all streams that name none.
func indexOfProcess(streams []schema.WorkerStream, process string) int {
	return slices.IndexFunc(streams, func(s schema.WorkerStream) bool { return process != "" && s.Process == process })
}

func isDead(s schema.WorkerStream, now time.Time) bool { return now.Sub(s.SeenAt) > streamLife }
