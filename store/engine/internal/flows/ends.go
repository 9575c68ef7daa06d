package flows

import (
	"hash/maphash"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
)

// EndNotice wakes those who wait for the end of a flow. Many flows share one, because MongoDB keeps a document for each text.
func EndNotice(job string) string { return "flow\x1f" + job[:1] }

// Ends hands the ends of flows to the callers in this process who wait for them. So a caller that starts a short flow and waits
// for it reads nothing. The zero value is ready for use.
type Ends struct {
	mu      sync.Mutex
	waiters map[string][]chan flowstore.End // by the id of the job
	lastEnd time.Time                       // when a worker of this process last ended a flow

	// started has the flows that this process has just started, and not ended, as far as they don't share a place. It is only a hint
	// that it is too early to look.
	started []startedFlow
}

type startedFlow struct {
	hash uint64
	at   time.Time // of its start, or of the last step that this process has stored
}

const startedPlaces = 1024

var startedSeed = maphash.MakeSeed()

// placeOf needs e.mu.
func (e *Ends) placeOf(job string) (place *startedFlow, hash uint64) {
	if e.started == nil {
		e.started = make([]startedFlow, startedPlaces)
	}
	hash = maphash.String(startedSeed, job)
	return &e.started[hash%startedPlaces], hash
}

// NoteStart says that this process has recorded the job of a flow.
func (e *Ends) NoteStart(job string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	place, hash := e.placeOf(job)
	*place = startedFlow{hash, time.Now()}
}

// noteStep follows a write of a worker in this process that goes on with the flow.
func (e *Ends) noteStep(job string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if place, hash := e.placeOf(job); place.hash == hash {
		place.at = time.Now()
	}
}

// headStartLeft returns how long it is too early to look at a flow.
func (e *Ends) headStartLeft(job string) time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	place, hash := e.placeOf(job)
	hasWorker := time.Since(e.lastEnd) < time.Second // this process has just ended a flow, so it may well end this one
	if place.hash != hash || !hasWorker {
		return 0
	}
	return headStart - time.Since(place.at)
}

// noteEnd follows the commit of a flow's end.
func (e *Ends) noteEnd(job string, end flowstore.End) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.lastEnd = time.Now()
	if place, hash := e.placeOf(job); place.hash == hash {
		*place = startedFlow{}
	}
	for _, waiter := range e.waiters[job] {
		waiter <- end
	}
	delete(e.waiters, job)
}

// A waiter gets the end of a flow, if a worker of this process commits it.
type waiter struct {
	ended chan flowstore.End
}

// listen returns a waiter. The caller must call leave when it stops waiting.
func (e *Ends) listen(job string) (w waiter, leave func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	w = waiter{ended: make(chan flowstore.End, 1)}
	if e.waiters == nil {
		e.waiters = map[string][]chan flowstore.End{}
	}
	e.waiters[job] = append(e.waiters[job], w.ended)
	return w, func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.waiters[job] = slices.DeleteFunc(e.waiters[job], func(other chan flowstore.End) bool { return other == w.ended })
		if len(e.waiters[job]) == 0 {
			delete(e.waiters, job)
		}
	}
}
