package ack

import (
	"bytes"
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/ack/internal/order"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
)

// The reasons of a Nack for which the message is not to blame.
const (
	reasonOutage   = "the ledger can't be reached"
	reasonReserved = "another worker has the message"
	reasonStop     = "the consumer has stopped"
)

const (
	shortestAckWait = 30 * time.Millisecond // keeps a near deadline from causing a busy loop
	guessedAckWait  = 3 * time.Second       // if the deadline has passed, perhaps only by another clock
)

// ackWaitOf returns how long the broker waits for the answer to a delivery that was just received.
func ackWaitOf(d Delivery, deadline time.Time) time.Duration {
	if _, isJob := d.(*job); isJob { // its deadline is by the store's clock
		return occurrence.DefaultLease
	}
	switch left := time.Until(deadline); {
	case deadline.IsZero():
		return DefaultLease
	case left <= 0:
		return guessedAckWait
	default:
		return max(left, shortestAckWait)
	}
}

// A heldDelivery is a delivery that the receiver extends. It keeps a Nack from the broker if that would lose the message, would
// use up one of its deliveries through no fault of its own, or would let a later message of its key overtake it. The receiver then
// tries again itself.
type heldDelivery struct {
	Delivery
	message   Message // of the current try
	isLast    bool
	limit     int // the DeliveryLimit of its source
	received  time.Time
	retiresAt time.Time     // zero unless the message expires
	ackWait   time.Duration // how long the broker waits for an answer
	holdFor   time.Duration // see [Options].MaxExtension

	freePlace func()      // can be called more than once
	turn      *order.Turn // nil without an order key
	hasCopy   bool        // see [receiver.keepCopy]

	stopExtending func()
	tryBegan      atomic.Int64  // the time.Duration from received to the start of the current try, or noTry
	lapsed        chan struct{} // closed when the delivery is not extended any more; nil until that begins

	// These are the results of the latest try.
	finished    bool          // the broker was told
	isSettled   bool          // and the message won't come again
	outage      bool          // the database could not be reached
	isBlameless bool          // the try has ended for an outage, or for another reason that is not the message's
	reason      string        // of its Nack; empty if it has no answer
	delay       time.Duration // that it has asked for

	handledAs string // the key that the handler of Once got
	failures  int    // of that handler, with this delivery
}

const noTry = -1

func newHeldDelivery(d Delivery, m Message, limit int, holdFor time.Duration, freePlace func()) *heldDelivery {
	now := time.Now()
	h := &heldDelivery{
		Delivery: d, message: m, isLast: m.LastDelivery, limit: limit, received: now, retiresAt: retiresAt(m, now),
		ackWait: ackWaitOf(d, m.Deadline), holdFor: holdFor, freePlace: freePlace, stopExtending: func() {}, handledAs: m.Key,
	}
	h.tryBegan.Store(noTry)
	return h
}

// heldOf returns the delivery of a gate's task as its receiver holds it, or nil.
func heldOf(d Delivery) *heldDelivery {
	if rekeyed, ok := d.(rekeyedDelivery); ok {
		return heldOf(rekeyed.Delivery)
	}
	h, _ := d.(*heldDelivery)
	return h
}

func (h *heldDelivery) Message() Message { return h.message }

func (h *heldDelivery) Ack(ctx context.Context) (bool, error) {
	h.finish()
	h.isSettled = true
	return h.Delivery.Ack(ctx)
}

func (h *heldDelivery) Reject(ctx context.Context, reason string) error {
	h.finish()
	err := h.Delivery.Reject(ctx, reason)
	h.isSettled = err == nil || h.isLast
	return err
}

func (h *heldDelivery) Nack(ctx context.Context, reason string, delay time.Duration) error {
	h.reason = reason
	h.delay = delay
	if reason == reasonOutage {
		h.noteOutage()
	}
	if h.stays() || h.restsHere() {
		return nil
	}
	return h.release(ctx, reason, delay)
}

func (h *heldDelivery) noteOutage() {
	h.outage = true
	h.isBlameless = true
}

// stays reports whether the latest try is repeated in this process.
func (h *heldDelivery) stays() bool {
	switch {
	case h.mayNotComeAgain(h.delay):
		return true
	case isClosed(h.lapsed):
		return false
	case h.isBlameless && h.limit == UnknownLimit: // each delivery may be the last
		return true
	case h.turn != nil && h.limit != UnknownLimit:
		return true
	}
	// The others go back in the end: for a consumer that can reach its database, or so that the broker can apply its limit. A source
	// without deadlines may have to wait for one answer before it gets the next delivery, so a gap in a line might never be filled.
	savesDelivery := h.isBlameless && h.limit > 0
	keepsOrder := h.turn != nil && h.message.Deadline.IsZero()
	return (savesDelivery || keepsOrder) && time.Since(h.received) < h.holdFor
}

// restsHere reports whether a delivery that goes back waits for its delay in this process. At the broker, the delay would outlast a
// stop, and the next consumer would begin with later messages of the key.
func (h *heldDelivery) restsHere() bool {
	return h.turn != nil && h.reason != "" && !h.message.Deadline.IsZero() && !isClosed(h.lapsed)
}

// release gives the message back. A last delivery must be listed as [Exhausted] before.
func (h *heldDelivery) release(ctx context.Context, reason string, delay time.Duration) error {
	h.finish()
	h.delay = delay
	return h.Delivery.Nack(ctx, reason, delay)
}

func (h *heldDelivery) finish() {
	h.stopExtending()
	h.finished = true
}

// renewDeadline is called before a try that begins some time after the delivery, which was extended meanwhile.
func (h *heldDelivery) renewDeadline() {
	if !h.message.Deadline.IsZero() && time.Since(h.received) > h.ackWait/3 {
		h.message.Deadline = time.Now().Add(h.ackWait)
	}
}

// hold handles a delivery until the broker has an answer, or is left to its timeout.
func (r *receiver) hold(ctx context.Context, h *heldDelivery) {
	if h.turn != nil {
		defer r.endTurn(h)
	}
	defer func() { h.stopExtending() }()
	if h.isLast || !h.message.Deadline.IsZero() {
		r.keepAlive(ctx, h)
	}
	if h.turn == nil || r.awaitTurn(ctx, h) {
		r.keepTrying(ctx, h)
	}
}

// keepTrying handles a delivery, and again for as long as it [heldDelivery.stays].
//
// During an outage the delivery keeps its place, so receiving stops when all places are taken. It frees the place if it waits for
// a reason of its own.
func (r *receiver) keepTrying(ctx context.Context, h *heldDelivery) {
	var backoff runner.Backoff
	reached := r.reached.Load()
	for {
		r.tryHeld(ctx, h)
		if !h.outage {
			r.reached.Add(1)
		}
		isStopping := r.receiving.Err() != nil
		switch {
		case h.finished:
			return
		case isStopping && h.mayNotComeAgain(0):
			r.giveUp(ctx, h)
			return
		case isStopping, !h.stays() && !h.restsHere():
			r.letGo(ctx, h)
			return
		}
		r.keepAlive(ctx, h)
		if h.outage {
			_ = backoff.Sleep(r.receiving)
			if r.reached.Load()-reached >= uint64(r.options.Concurrency) { //nolint:gosec // it is positive
				h.freePlace() // more have succeeded than were under way, so only this message fails
			}
		} else if !r.rest(ctx, h) {
			return
		}
		h.renewDeadline()
	}
}

// rest waits between two tries, and reports whether to make the next one. If not, it ends the delivery.
func (r *receiver) rest(ctx context.Context, h *heldDelivery) bool {
	stays := h.stays()
	resume := func() bool { return false }
	if h.turn != nil {
		resume = r.lines.Rest(h.turn)
	}
	err := r.pause(h)
	if wasOvertaken := resume(); wasOvertaken {
		return r.awaitTurn(ctx, h)
	}
	if (stays && err == nil) || h.mayNotComeAgain(0) { // a stop is no reason for another try, unless it is the last chance
		return true
	}
	r.letGo(ctx, h)
	return false
}

// tryHeld makes one try. If that fails, and the broker's retention leaves no time for another, it retires the message.
func (r *receiver) tryHeld(ctx context.Context, h *heldDelivery) {
	h.outage = false
	h.isBlameless = false
	h.reason = ""
	h.delay = h.ackWait // a try without any answer is repeated when the broker would have repeated it
	h.tryBegan.Store(int64(time.Since(h.received)))
	payload := h.message.Payload
	if h.turn != nil { // it is needed again if the handler changes it and fails
		h.message.Payload = bytes.Clone(payload)
	}
	r.try(ctx, h)
	h.message.Payload = payload
	h.tryBegan.Store(noTry)
	if h.finished || h.isBlameless || !h.isExpiring() {
		return
	}
	if err := r.retire(ctx, h, Exhausted, "it has failed until the end of the broker's retention"); err != nil {
		r.options.Logger.WarnContext(ctx, "ack: a refusal was not stored", "subject", r.subjectOf(h.message), "refusal", Exhausted, "error", err)
		h.noteOutage()
	}
}

// pause waits for the delay of a Nack that has stayed in the process. It returns an error if receiving ends first.
func (r *receiver) pause(h *heldDelivery) error {
	if h.turn != nil {
		r.lines.Park(h.turn)
	} else {
		h.freePlace()
	}
	delay := h.delay
	if left := time.Until(h.retiresAt); !h.retiresAt.IsZero() && left > 0 {
		delay = min(delay, left)
	}
	if !h.isBlameless {
		h.message.ReceiveCount = max(h.message.ReceiveCount, 1) + 1
	}
	if delay <= 0 {
		return r.receiving.Err()
	}
	return runner.Sleep(r.receiving, delay)
}

// letGo ends a delivery for which the broker has no answer yet, and that it will repeat. If the try had no answer either, that is
// left to the broker's timeout. A broker without deadlines would wait for ever, so it is asked to behave as if it had one.
func (r *receiver) letGo(ctx context.Context, h *heldDelivery) {
	if h.reason == "" && !h.message.Deadline.IsZero() {
		return
	}
	delay := h.delay
	if (h.turn != nil && h.reason != "") || h.mayNotComeAgain(delay) { // a delay would let later messages overtake it, or would lose it
		delay = 0
	}
	if h.isBlameless && h.limit == UnknownLimit { // it has no copy from a failure, and this may be its last delivery
		r.keepCopy(h)
	}
	r.giveBack(ctx, h, cmp.Or(h.reason, "it has no answer"), delay)
}

// giveBack releases a delivery. During a stop it waits until the source fetches no more: an open request would get the message
// again, which costs another delivery, and puts it behind the later messages of its key.
func (r *receiver) giveBack(ctx context.Context, h *heldDelivery, reason string, delay time.Duration) {
	if r.receiving.Err() != nil {
		<-r.fetchingEnded
	}
	r.tell(ctx, func(ctx context.Context) error { return h.release(ctx, reason, delay) })
}
