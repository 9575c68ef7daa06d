package flows

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A race of a flow has two sides: a run that has read its history and is about to write, and a request from outside. The cases stop
// the run in its handler, and then try each order in which the two can reach the database.
//
// A sound store often lets one side wait for the other's transaction. The suite can't see that, so it lets the transaction go on after
// a moment. If the other side was only slow, the case has tried another order, which must be right too.
const moment = 100 * time.Millisecond

// A flowRequest is a signal or a cancellation, sent to a handle or in a transaction.
type flowRequest func(ctx context.Context, db occurrence.Queue) error

// inBackground calls f in another goroutine. wait returns its error, and done is closed when it has returned.
func (w *flowWorld) inBackground(f func() error) (wait func() error, done <-chan struct{}) {
	ended := make(chan struct{})
	var err error
	w.background.Go(func() {
		defer close(ended)
		defer suite.FailOnPanic(w)
		err = f()
	})
	return func() error {
		<-ended
		return err
	}, ended
}

// awaitMoment returns when done is closed, or after a moment.
func awaitMoment(done <-chan struct{}) {
	select {
	case <-done:
	case <-time.After(moment):
	}
}

// A pausedWorker stands in a handler.
type pausedWorker struct {
	resume func() // can be called again
	wait   func() error
	done   <-chan struct{} // is closed when the worker has run all that is due
}

// pauseWorker starts a worker, and returns when a handler has called pause. Later calls of pause return at once.
func (w *flowWorld) pauseWorker(hd *session.Handle, code func(pause func()) flowCode) pausedWorker {
	w.Helper()
	paused := make(chan struct{})
	resumed := make(chan struct{})
	pause := sync.OnceFunc(func() {
		close(paused)
		select {
		case <-resumed:
		case <-w.Context().Done():
		}
	})
	wait, done := w.inBackground(func() error {
		_, err := w.runDue(hd, countersign.DefaultScope(), code(pause))
		return err
	})
	select {
	case <-paused:
	case <-done:
		w.Fatalf("no flow has come to the step of the race (error: %v)", wait())
	}
	return pausedWorker{resume: sync.OnceFunc(func() { close(resumed) }), wait: wait, done: done}
}

// finish lets the worker run all that is due.
func (w *flowWorld) finish(p pausedWorker) {
	w.Helper()
	p.resume()
	w.must("run the due flows", p.wait())
}

// An interleaving sends a request on a handle while a worker goes on. It returns the request's error.
type interleaving struct {
	name string
	send func(w *flowWorld, hd *session.Handle, p pausedWorker, request flowRequest) error
}

var interleavings = []interleaving{
	{"request first", func(w *flowWorld, hd *session.Handle, _ pausedWorker, request flowRequest) error {
		return request(w.Context(), hd)
	}},
	{"run during the open transaction of the request", func(w *flowWorld, hd *session.Handle, p pausedWorker, request flowRequest) error {
		return w.atomically(hd, func(ctx context.Context, tx store.Backend) error {
			if err := request(ctx, tx); err != nil {
				return err
			}
			p.resume()
			awaitMoment(p.done)
			return nil
		})
	}},
	{"request in a transaction that is older than the run", func(w *flowWorld, hd *session.Handle, p pausedWorker, request flowRequest) error {
		return w.atomically(hd, func(ctx context.Context, tx store.Backend) error {
			if _, err := tx.ReadQueue(ctx, countersign.DefaultScope()); err != nil { // some databases take their snapshot now
				return err
			}
			p.resume()
			awaitMoment(p.done)
			return request(ctx, tx)
		})
	}},
	{"run first", func(w *flowWorld, hd *session.Handle, p pausedWorker, request flowRequest) error {
		w.finish(p)
		return request(w.Context(), hd)
	}},
}

// interleave runs the due flow until its handler pauses, and sends a request from another handle as it goes on. Then it runs
// what has become due, and returns the request's error.
func (w *flowWorld) interleave(i interleaving, code func(pause func()) flowCode, request flowRequest) error {
	w.Helper()
	p := w.pauseWorker(w.store, code)
	err := i.send(w, w.db.Pool()(1), p, request)
	w.finish(p)
	w.work(code(func() {}))
	return err
}

// A meetingClock makes the transactions of several handles overlap. A store asks for the time between its reads and its writes, so
// the clock holds each caller there for a moment, until all have come.
type meetingClock struct {
	*suite.Clock
	missing atomic.Int64 // how many have not come; nobody waits if it is not positive
	met     chan struct{}
}

func newMeetingClock(c *suite.Clock) *meetingClock {
	return &meetingClock{Clock: c, met: make(chan struct{})}
}

// expect begins the meeting. There is only one.
func (c *meetingClock) expect(callers int) { c.missing.Store(int64(callers)) }

// Now implements [countersign.Clock].
func (c *meetingClock) Now() time.Time {
	switch missing := c.missing.Add(-1); {
	case missing == 0:
		close(c.met)
	case missing > 0:
		awaitMoment(c.met)
	}
	return c.Clock.Now()
}

// A flowStage is a place in the handler of [raceAtRandom].
type flowStage int

const (
	beforeReserving flowStage = iota
	beforeChildrenEnd
	beforeFirstSignal
	beforeSecondSignal
	beforeShipping
	beforeCompletion
	noStage
)

// A flowRival sends a request when its flow first comes to a stage, while the run goes on.
type flowRival struct {
	stage flowStage
	begin func() // can be called again
	err   error
}

// newRival returns a rival with a random stage, up to latest, and a random way to the database.
func (w *flowWorld) newRival(random *rand.Rand, latest flowStage, request flowRequest) *flowRival {
	r := &flowRival{stage: flowStage(random.IntN(int(latest) + 1))}
	hd := w.db.Pool()(random.IntN(2))
	send := func() { r.err = w.sendUntilDone(hd, request) }
	if random.IntN(2) == 0 {
		send = func() {
			r.err = w.atomically(hd, func(ctx context.Context, tx store.Backend) error { return request(ctx, tx) })
		}
	}
	r.begin = sync.OnceFunc(func() {
		w.background.Go(func() {
			defer suite.FailOnPanic(w)
			send()
		})
	})
	return r
}

// flowRivals are those of one flow.
type flowRivals struct{ first, second, cancel *flowRival }

func (all flowRivals) reach(stage flowStage) {
	for _, r := range []*flowRival{all.first, all.second, all.cancel} {
		if r.stage == stage {
			r.begin()
		}
	}
}

// raceAtRandom runs flows on several workers, while signals and cancellations come at random places.
func raceAtRandom(w *flowWorld) {
	random := suite.NewRand(suite.NewSeed(w), 0)
	rivals := map[string]flowRivals{}
	for n := range w.db.Harness.LimitRounds(24) {
		ref := w.start(fmt.Sprint("order ", n))
		rivals[ref.ID()] = flowRivals{
			first:  w.newRival(random, beforeFirstSignal, signalling(ref, "a")),
			second: w.newRival(random, beforeSecondSignal, signalling(ref, "b")),
			cancel: w.newRival(random, noStage, cancelling(ref)),
		}
	}
	w.workUntilIdle(func(hd *session.Handle) flowCode {
		code := echoPart(func() {})
		code.order = func(f *flow.Run, id string) (string, error) { return runAmongRivals(f, hd, rivals[id]) }
		return code
	})

	for id, r := range rivals {
		ref := OrderFlow.Ref(id)
		isCancelled := r.cancel.stage != noStage && !model.Is[*flow.TooLateError](r.cancel.err)
		for _, err := range []error{r.first.err, r.second.err} {
			if !isCancelled || !model.Is[*flow.TooLateError](err) {
				w.must("send a signal to flow "+id, err)
			}
		}
		if !isCancelled {
			w.expectEnd(ref, "x y a b", nil)
			w.expectRows(ref, "stock", "parcel")
			continue
		}
		w.must("cancel flow "+id, r.cancel.err)
		w.expectEnd(ref, "", flow.ErrCancelled)
		if len(w.rows(ref)) > 0 {
			w.expectRows(ref, "stock", "-stock")
		}
	}
}

func runAmongRivals(f *flow.Run, hd *session.Handle, rivals flowRivals) (string, error) {
	rivals.reach(beforeReserving)
	if err := reserve(f, hd); err != nil {
		return "", err
	}
	parts, err := gather(f, []string{"x", "y"}, func() { rivals.reach(beforeChildrenEnd) })
	if err != nil {
		return "", err
	}
	var signals []string
	for _, stage := range []flowStage{beforeFirstSignal, beforeSecondSignal} {
		rivals.reach(stage)
		value, err := PaidSignal.Await(f, fmt.Sprint("signal ", len(signals)), 0)
		if err != nil {
			return "", err
		}
		signals = append(signals, value)
	}
	slices.Sort(signals) // their senders race too
	rivals.reach(beforeShipping)
	if _, err := ship(f, hd, func() {}); err != nil {
		return "", err
	}
	rivals.reach(beforeCompletion)
	return fmt.Sprint(parts, " ", signals[0], " ", signals[1]), nil
}

// workUntilIdle runs four workers on two handles, until no flow is due and no request is under way.
func (w *flowWorld) workUntilIdle(codeOn func(hd *session.Handle) flowCode) {
	w.Helper()
	handles := w.db.Pool()
	for {
		var workers sync.WaitGroup
		var runs atomic.Int64
		errs := make([]error, 4)
		for n := range errs {
			workers.Go(func() {
				defer suite.FailOnPanic(w)
				ran, err := w.runDue(handles(n), countersign.DefaultScope(), codeOn(handles(n)))
				runs.Add(int64(ran))
				errs[n] = err
			})
		}
		workers.Wait()
		w.background.Wait()
		w.must("run the due flows", errors.Join(errs...))
		if runs.Load() == 0 {
			return
		}
	}
}
