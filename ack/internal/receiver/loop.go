package receiver

import (
	"context"
	"sync/atomic"

	"github.com/countersign/countersign/ack/internal/order"
)

// A loop is what the deliveries of one [Run] share.
type loop struct {
	options Options

	// places has an element for each delivery that is being received, handled, or held for an outage.
	places chan struct{}
	// running has an element for each call of handle. It also counts the tries of held deliveries that have freed their place.
	running chan struct{}
	reached atomic.Uint64 // counts the tries of held deliveries that have met no outage
	lines   *order.Lines
	window  window
	room    waitingRoom
	// copying has an element for each call of keepCopy that writes.
	copying chan struct{}

	// These contexts only signal the stages of a stop.
	wanted    context.Context // ends when the consumer is told to stop
	receiving context.Context // ends then too, or when the source has ended
	draining  context.Context // ends when no more handlers may begin

	storing       context.Context // of copies; it outlasts the handlers, which may use up the time for stopping
	fetchingEnded chan struct{}   // closed when the source has no open request any more
}

// canBegin reports whether a delivery that has waited for its turn is still handled. During a stop, that is worth it only to save a
// delivery, and only while its handler has the time to finish.
func (l *loop) canBegin(h *Held) bool {
	return l.wanted.Err() == nil || (h.limit != 0 && l.draining.Err() == nil)
}

// capacity is the ack.Capacity during a Receive, which has a place already.
func (l *loop) capacity() int { return min(cap(l.places)-len(l.places)+1, cap(l.places)) }

// try calls handle within the limit of concurrency.
func (l *loop) try(handle func()) {
	l.running <- struct{}{}
	defer func() { <-l.running }()
	handle()
}
