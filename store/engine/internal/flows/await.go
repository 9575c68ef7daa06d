package flows

import (
	"context"
	"hash/maphash"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var phaseOfJob = table.With(schema.OccurrenceAt, table.Show("queue_key number phase"))

const (
	// headStart is how long a flow that this process has started gets to end in this process, before anybody looks at it. It
	// begins again with each step that this process stores. Otherwise the waiters of a busy process would add to its load.
	headStart = 50 * time.Millisecond
	// shortestGap is the least time between two looks at a flow.
	shortestGap = 5 * time.Millisecond
)

// AwaitEnd implements [flowstore.Store]. It learns of an end in three ways:
//
//   - A worker of this process hands it over.
//   - A notice says that some flow has ended. That can be another one, so the looks keep a gap of an eighth of the time so far.
//   - It looks from time to time. Where the database has no notices, it does so at that gap.
func (s *flowStore) AwaitEnd(ctx context.Context, flow flowstore.Ref) (flowstore.End, error) {
	wait := flowstore.WaitFor(flow)
	if err := txn.CheckCall(ctx, false, flow.Check()); err != nil {
		return flowstore.End{}, runner.StillPending(ctx, wait.Pending, err)
	}
	h := s.handle
	w := watched{ref: flow, wait: wait, openFlow: openFlow{scope: flow.Scope, id: flow.Job()}}
	local, leave := s.ends.listen(w.id)
	defer leave()
	h.Shared.Signals.Wake(jobqueue.HurryNotice(flow.Scope.EventStore))
	began := time.Now()
	for pause := s.ends.headStartLeft(w.id); ; {
		var every time.Duration
		err := wait.Look(ctx, func() (err error) {
			every, err = h.DB.Watch(ctx, h.Shared.Heard) // fails in a transaction, which would keep the flow from ending
			return err
		})
		if err != nil {
			return flowstore.End{}, err
		}
		if end := local.await(ctx, nil, pause); end != nil {
			return *end, nil
		}
		if pause = s.ends.headStartLeft(w.id); pause > 0 && ctx.Err() == nil {
			continue
		}
		lookedAt := time.Now()
		end, err := w.lookAndListen(ctx, h, local, every)
		switch {
		case err != nil:
			return flowstore.End{}, err
		case end != nil:
			return *end, nil
		}
		gap := min(max(time.Since(began)/8, shortestGap), txn.IdlePause)
		pause = gap - time.Since(lookedAt)
	}
}

// ReadEnd implements [flowstore.Store].
func (s *flowStore) ReadEnd(ctx context.Context, flow flowstore.Ref) (*flowstore.End, error) {
	if err := txn.CheckCall(ctx, false, flow.Check()); err != nil {
		return nil, err
	}
	w := watched{ref: flow, openFlow: openFlow{scope: flow.Scope, id: flow.Job()}}
	return w.look(ctx, s.handle)
}

// await waits for a time or a notice. It returns the flow's end if that is handed over meanwhile.
func (w waiter) await(ctx context.Context, woken <-chan struct{}, most time.Duration) *flowstore.End {
	if most <= 0 {
		return nil
	}
	due, stop := timer.Start(most)
	defer stop()
	select {
	case end := <-w.ended:
		return &end
	case <-woken:
	case <-due:
	case <-ctx.Done():
	}
	return nil
}

// lookAndListen looks at the flow. If it has not ended and the database has notices, it waits for one, at most for every.
func (w *watched) lookAndListen(ctx context.Context, h *txn.Handle, local waiter, every time.Duration) (*flowstore.End, error) {
	woken, leave := h.Shared.Signals.Listen(EndNotice(w.id))
	defer leave()
	var end *flowstore.End
	err := w.wait.Look(ctx, func() (err error) {
		end, err = w.look(ctx, h)
		return err
	})
	hasNotices := every >= time.Second
	if end == nil && err == nil && hasNotices {
		end = local.await(ctx, woken, every)
	}
	return end, err
}

// A watched flow is one whose end somebody waits for.
type watched struct {
	ref  flowstore.Ref
	wait runner.Wait // has its own state, because Watch can succeed without an answer of the database
	openFlow
}

// look returns how the flow has ended, or nil if it has not.
func (w *watched) look(ctx context.Context, h *txn.Handle) (*flowstore.End, error) {
	if w.number == 0 {
		if err := w.findJob(ctx, h); err != nil {
			return nil, err
		}
	}
	// A read sees one state, so a job that has ended by itself has its end in the head.
	job := table.Find(phaseOfJob, schema.OccurrenceRowAt(w.queue, w.number))
	head := table.Find(receiptByKey, receipt.Receipt{Key: w.key(jobstep.FlowHead, flowstore.HeadName)})
	if err := h.DB.Read(ctx, &job.Read, &head.Read); err != nil {
		return nil, err
	}
	if job.Found.Len() == 0 {
		return nil, unknown(w.ref)
	}
	phase := job.Row(0).Phase
	if phase < schema.Completed {
		return nil, nil //nolint:nilnil // it has not ended
	}
	w.isPruned = phase > schema.Pruned
	if head.Found.Len() > 0 && !w.isPruned {
		w.addReceipt(head.Row(0))
	}
	switch {
	case w.damage != nil:
		return nil, w.damage
	case w.head.End == nil:
		return nil, &flowstore.RefusedError{Flow: w.ref, Problem: flowstore.NoResult, Reason: describeEnd(&w.openFlow)}
	}
	return w.head.End, nil
}

func (w *watched) findJob(ctx context.Context, h *txn.Handle) error {
	keys := queueKeys{}
	keys.recall(h.Rows, w.scope)
	for {
		queues := keys.find()
		id := table.Find(numberByID, schema.IDRow{Queue: keys[w.scope], ID: schema.IDOf(w.id)})
		if err := h.DB.Read(ctx, &queues.Read, &id.Read); err != nil {
			return err
		}
		if !keys.correct(h.Rows, queues) {
			if err := store.CheckContext(ctx); err != nil {
				return err
			}
			continue
		}
		if id.Found.Len() == 0 {
			return unknown(w.ref)
		}
		w.queue = keys[w.scope]
		w.number = id.Row(0).Number
		return nil
	}
}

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

// cancelNotice says that a running flow was cancelled. As with [EndNotice], a sixteenth of all flows share one.
func cancelNotice(job string) string { return "cancelled flow\x1f" + job[:1] }

// AwaitCancellation implements [flowstore.Store].
func (s *flowStore) AwaitCancellation(ctx context.Context, flow flowstore.Ref) (flowstore.Cancellation, error) {
	h := s.handle
	look := func() ([]flowstore.Cancellation, time.Duration, error) {
		f := openFlow{scope: flow.Scope, id: flow.Job()}
		head := table.Find(receiptByKey, receipt.Receipt{Key: f.key(jobstep.FlowHead, flowstore.HeadName)})
		if err := h.DB.Read(ctx, &head.Read); err != nil {
			return nil, 0, err
		}
		for r := range head.Each {
			f.addReceipt(r)
		}
		if f.head.Cancel == nil || f.head.IsIrreversible {
			return nil, time.Hour, nil
		}
		return []flowstore.Cancellation{*f.head.Cancel}, 0, nil
	}
	for {
		found, err := txn.UntilFound(ctx, h.DB, h.Shared, cancelNotice(flow.Job()), time.Hour, look)
		switch {
		case err != nil:
			return flowstore.Cancellation{}, err
		case len(found) > 0:
			return found[0], nil
		}
	}
}
