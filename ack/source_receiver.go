package ack

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/ack/internal/order"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
)

// A receiver is the loop that a [Gate] and [Once] share.
type receiver struct {
	options Options
	redact  func(error) string
	handle  func(ctx context.Context, d Delivery)

	recorder interface {
		recorder
		copier
	}
	subjectOf func(m Message) countersign.Subject // for the log

	holdsAll bool          // handle gets each delivery as a *heldDelivery
	keeper   Keeper        // of messages that name none
	holdFor  time.Duration // see [Options].MaxExtension

	// places has an element for each delivery that is being received, handled, or held for an outage.
	places chan struct{}
	// running has an element for each call of handle. It also counts the tries of held deliveries that have freed their place.
	running chan struct{}
	reached atomic.Uint64 // counts the tries of held deliveries that have met no outage
	lines   *order.Lines
	window  window
	// copying has an element for each call of keepCopy that writes.
	copying chan struct{}

	// These contexts only signal the stages of a stop.
	wanted    context.Context // ends when the consumer is told to stop
	receiving context.Context // ends then too, or when the source has ended
	draining  context.Context // ends when no more handlers may begin

	storing       context.Context // of copies; it outlasts the handlers, which may use up the time for stopping
	fetchingEnded chan struct{}   // closed when the source has no open request any more
}

var errNoDelivery = errors.New("the source has returned neither a delivery nor an error: its Receive must wait until it has one of them")

// run hands deliveries to handle until ctx or the source ends. Then it waits for those that are being
// handled, whose context ends some time after ctx.
func (r *receiver) run(ctx context.Context, s Source) error {
	r.warnOfLimit(ctx, s)
	ctx = port.Mark(ctx, func(m *port.Marks) {
		m.KeepsLetters = true
		m.Logger = r.options.Logger
	})
	handling, end := runner.WithGrace(ctx, r.options.StopTimeout)
	defer end()
	draining, endDraining := runner.WithGrace(ctx, max(r.options.StopTimeout/2, 1))
	defer endDraining()
	storing, endStoring := runner.WithGrace(handling, r.options.StopTimeout)
	defer endStoring()
	receiving, stop := context.WithCancel(ctx)
	defer stop()
	r.wanted, r.receiving, r.draining = ctx, receiving, draining
	r.running = make(chan struct{}, r.options.Concurrency)
	r.places = make(chan struct{}, r.options.Concurrency)
	r.keeper = keeperOfReleased(s)
	r.lines = order.NewLines()
	r.storing = storing
	r.copying = make(chan struct{}, min(r.options.Concurrency, maxCopying))
	r.fetchingEnded = make(chan struct{})

	tasks := newTaskPool()
	buffered, isBuffered := s.(BufferedSource)
	start := func(d Delivery, freePlace func()) {
		h := r.newHold(d, deliveryLimit(s), isBuffered, freePlace)
		tasks.start(func() {
			defer freePlace()
			if h != nil {
				r.hold(handling, h)
			} else {
				r.try(handling, d)
			}
		})
	}
	err := r.receiveAll(ctx, s, start)
	stop()
	if isBuffered {
		r.stopFetching(ctx, buffered, func(d Delivery) { start(d, func() {}) })
	} else {
		close(r.fetchingEnded)
	}
	tasks.wait()
	if isBuffered {
		r.tell(ctx, buffered.Flush)
	}
	return err
}

// newHold returns a delivery as the receiver holds it, with its turn. It returns nil if a gate and the broker need no help with it.
func (r *receiver) newHold(d Delivery, limit int, isBuffered bool, freePlace func()) *heldDelivery {
	m := d.Message()
	canBeLost := limit != 0 || m.LastDelivery || !m.ExpiresAt.IsZero()
	waitsForEver := isBuffered && m.Deadline.IsZero()
	if !r.holdsAll && !canBeLost && !waitsForEver && !m.needsTurn() && r.keeper == KeptByStore {
		return nil
	}
	m.Keeper = cmp.Or(m.Keeper, r.keeper)
	h := newHeldDelivery(d, m, limit, r.holdFor, freePlace)
	if m.needsTurn() {
		h.turn = r.join(h)
		if m.ReceiveCount > 1 { // the consumer before may have left a copy
			r.recorder.sweepCopies()
		}
	}
	return h
}

// canBegin reports whether a delivery that has waited for its turn is still handled. During a stop, that is worth it only to save a
// delivery, and only while its handler has the time to finish.
func (r *receiver) canBegin(h *heldDelivery) bool {
	return r.wanted.Err() == nil || (h.limit != 0 && r.draining.Err() == nil)
}

// receiveAll receives a delivery for each free place, until ctx or the source ends. freePlace can be called more than once.
func (r *receiver) receiveAll(ctx context.Context, s Source, start func(d Delivery, freePlace func())) error {
	receiveOne := func(ctx context.Context) (bool, error) {
		if !r.awaitWindow(ctx) {
			return false, nil
		}
		select {
		case r.places <- struct{}{}:
		case <-ctx.Done():
			return false, nil
		}
		d, err := s.Receive(ctx)
		if err != nil || d == nil {
			<-r.places
			return false, cmp.Or(err, errNoDelivery)
		}
		start(d, sync.OnceFunc(func() { <-r.places }))
		r.window.noteDelivery(r.lines.HoldsBack())
		return true, nil
	}
	capacity := func() int { return r.window.offer(r.capacity(), deliveryLimit(s)) }
	if _, isBuffered := s.(BufferedSource); !isBuffered { // a wrapper may hide the buffer, so nobody would empty it
		capacity = func() int { return 1 }
	}
	marked := port.Mark(ctx, func(m *port.Marks) { m.Capacity = capacity })
	return runner.Poll(marked, receiveOne, func(err error) {
		r.options.Logger.WarnContext(ctx, "ack: receiving again", "error", err)
	})
}

// capacity is the [Capacity] during a Receive, which has a place already.
func (r *receiver) capacity() int { return min(cap(r.places)-len(r.places)+1, cap(r.places)) }

// try calls handle within the limit of concurrency.
func (r *receiver) try(ctx context.Context, d Delivery) {
	r.running <- struct{}{}
	defer func() { <-r.running }()
	r.handle(ctx, d)
}

// receive runs the loop of a gate.
func (g *Gate) receive(ctx context.Context, s Source, handle func(ctx context.Context, d Delivery)) error {
	r := receiver{options: g.o, redact: g.c.redact, recorder: g, holdFor: max(g.o.MaxExtension, g.c.Lease.Cap, g.c.lease())}
	r.subjectOf = func(m Message) countersign.Subject {
		return countersign.NewSubject(countersign.DeliverySubject, g.c.key(m))
	}
	r.handle = func(ctx context.Context, d Delivery) {
		keyed, err := g.withStoredKey(ctx, d)
		if err == nil {
			handle(ctx, keyed)
			return
		}
		m := d.Message()
		g.o.Logger.WarnContext(ctx, "ack: a message was not admitted", "subject", r.subjectOf(m), "error", err)
		r.tell(ctx, func(ctx context.Context) error { return d.Nack(ctx, reasonOutage, g.c.pause(m.ReceiveCount)) })
	}
	return r.run(ctx, s)
}

// newRefusal returns the request that lists a delivery as refused, and changes no record.
func newRefusal(scope string, m Message, why Refusal, reason string) AdmitDelivery {
	return AdmitDelivery{Request: rand.Text(), Key: keys.Refusal(scope, m.Key, m.ID), Delivery: keys.Identity(m.ID), Malformed: reason, Refusal: why}
}
