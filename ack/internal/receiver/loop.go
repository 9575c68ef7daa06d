package receiver

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/ack/internal/order"
	"github.com/countersign/countersign/internal/broker/receiving"
	"github.com/countersign/countersign/internal/runner"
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

var errNoDelivery = errors.New("the source has returned neither a delivery nor an error: its Receive must wait until it has one of them")

// An intake is the part of a loop that receives. No other part needs the types of messages and deliveries.
type intake[M any, D Delivery[M]] struct {
	*loop
	source   Source[D]
	buffer   bufferedSource[D] // the source, or nil if it is not buffered
	consumer Consumer[M, D]
	tasks    *taskPool
	handling context.Context // of the handlers
}

// Run hands deliveries to a consumer until ctx or the source ends. Then it waits for those that are being
// handled, whose context ends some time after ctx.
func Run[M any, D Delivery[M]](ctx context.Context, s Source[D], c Consumer[M, D], o Options) error {
	warnOfLimit(ctx, o.Logger, deliveryLimit(s))
	ctx = receiving.WithConsumer(ctx, func(caller *receiving.Consumer) {
		caller.KeepsLetters = true
		caller.Logger = o.Logger
	})
	handling, end := runner.WithGrace(ctx, o.StopTimeout)
	defer end()
	draining, endDraining := runner.WithGrace(ctx, max(o.StopTimeout/2, 1))
	defer endDraining()
	storing, endStoring := runner.WithGrace(handling, o.StopTimeout)
	defer endStoring()
	var side sync.WaitGroup
	defer side.Wait()
	taking, stop := context.WithCancel(ctx)
	defer stop()

	in := &intake[M, D]{source: s, consumer: c, tasks: newTaskPool(), handling: handling}
	in.buffer, _ = s.(bufferedSource[D])
	in.loop = &loop{
		options:       o,
		places:        make(chan struct{}, o.Concurrency),
		running:       make(chan struct{}, o.Concurrency),
		lines:         order.NewLines(),
		copying:       make(chan struct{}, min(o.Concurrency, maxCopying)),
		wanted:        ctx,
		receiving:     taking,
		draining:      draining,
		storing:       storing,
		fetchingEnded: make(chan struct{}),
	}
	if o.SideTask != nil {
		side.Go(func() { o.SideTask(taking, handling, in.try) })
	}
	err := in.receiveAll(ctx)
	stop()
	if in.buffer != nil {
		in.stopFetching(ctx)
	} else {
		close(in.fetchingEnded)
	}
	in.tasks.wait()
	if in.buffer != nil {
		in.options.Tell(ctx, in.buffer.Flush)
	}
	return err
}

// start has a delivery handled in the background.
func (in *intake[M, D]) start(d D, freePlace func()) {
	h := in.newHold(d, freePlace)
	if h != nil {
		in.tasks.start(func() {
			defer h.freePlace()
			in.hold(in.handling, h)
		})
		return
	}
	in.tasks.start(func() {
		defer freePlace()
		in.try(func() { in.consumer.Handle(in.handling, d) })
	})
}

// newHold returns a delivery as the loop holds it, with its turn. It returns nil if a gate and the broker need no help with it.
// A source that doesn't tell its limit of deliveries is silent. Its deliveries are held in an outage: see silence.go.
func (in *intake[M, D]) newHold(d D, freePlace func()) *Held {
	limit := deliveryLimit(in.source)
	original := d.Message()
	m := in.consumer.Describe(d, original)
	canBeLost := limit != 0 || m.IsLast || !m.ExpiresAt.IsZero()
	waitsForEver := in.buffer != nil && m.Deadline.IsZero()
	needsHelp := in.options.HoldsAll || canBeLost || waitsForEver || m.OrderKey != ""
	_, tellsLimit := in.source.(limitedSource)
	isSilent := !tellsLimit && !m.IsJob
	if !needsHelp && !isSilent {
		return nil
	}
	h := initHeld(in.consumer.NewHandler(d, original), d, m, limit, in.options.HoldFor, freePlace)
	if isSilent {
		h.silence = silence{room: &in.room, size: m.Size, isHeldOnlyInOutage: !needsHelp, dueAt: in.room.noteArrival(h)}
	}
	if m.OrderKey != "" {
		h.turn = in.join(h, m)
	}
	return h
}

// receiveAll receives a delivery for each free place, until ctx or the source ends.
func (in *intake[M, D]) receiveAll(ctx context.Context) error {
	freePlace := func() { <-in.places }
	receiveOne := func(ctx context.Context) (bool, error) {
		if !in.awaitWindow(ctx) {
			return false, nil
		}
		select {
		case in.places <- struct{}{}:
		case <-ctx.Done():
			return false, nil
		}
		d, err := in.source.Receive(ctx)
		if err != nil || any(d) == nil {
			freePlace()
			return false, cmp.Or(err, errNoDelivery)
		}
		if err := in.consumer.Check(ctx, d.Message()); err != nil {
			freePlace()
			in.giveBack(ctx, d)
			return false, err
		}
		in.start(d, sync.OnceFunc(freePlace))
		in.window.noteDelivery(in.lines.HoldsBack())
		return true, nil
	}
	capacity := func() int { return in.window.offer(in.capacity(), deliveryLimit(in.source)) }
	if in.buffer == nil { // a wrapper may hide the buffer, so nobody would empty it
		capacity = func() int { return 1 }
	}
	offering := receiving.WithConsumer(ctx, func(caller *receiving.Consumer) { caller.Capacity = capacity })
	return runner.Poll(offering, receiveOne, func(err error) {
		in.options.Logger.WarnContext(ctx, "ack: receiving again", "error", err)
	})
}

// stopFetching gives back what a source has fetched ahead. It has a delivery handled instead if the broker counts it against a
// limit, if it may not come again, or if it must wait for its turn.
func (in *intake[M, D]) stopFetching(ctx context.Context) {
	var fetched []D
	in.options.Tell(ctx, func(ctx context.Context) (err error) {
		fetched, err = in.buffer.StopFetching(ctx)
		return err
	})
	close(in.fetchingEnded)
	var givingBack sync.WaitGroup
	defer givingBack.Wait()
	for _, d := range fetched {
		m := in.consumer.Describe(d, d.Message())
		isExpiring := !m.ExpiresAt.IsZero() && time.Until(m.ExpiresAt) < longestExpiryMargin
		isUrgent := deliveryLimit(in.source) != 0 || m.IsLast || isExpiring || m.OrderKey != ""
		if isUrgent && in.consumer.Check(context.WithoutCancel(ctx), d.Message()) == nil {
			in.start(d, func() {})
			continue
		}
		givingBack.Go(func() { in.giveBack(ctx, d) })
	}
}

// giveBack leaves a delivery that was not tried to the next consumer.
func (in *intake[M, D]) giveBack(ctx context.Context, d D) {
	in.options.Tell(ctx, func(ctx context.Context) error { return d.Nack(ctx, ReasonStop, 0) })
}

func warnOfLimit(ctx context.Context, log *slog.Logger, limit int) {
	if limit > 0 {
		log.WarnContext(ctx,
			"ack: the broker limits deliveries (MaxDeliver on JetStream), so a crash during the last one leaves its message unhandled",
			"limit", limit)
	}
}

// A taskPool runs each task at once, on an idle goroutine if there is one. A new goroutine for each message would grow
// its stack to the depth of a transaction each time.
type taskPool struct {
	next    chan func() // idle goroutines receive from it
	running sync.WaitGroup
}

func newTaskPool() *taskPool { return &taskPool{next: make(chan func())} }

func (p *taskPool) start(task func()) {
	select {
	case p.next <- task:
	default:
		p.running.Go(func() {
			for ; task != nil; task = <-p.next {
				task()
			}
		})
	}
}

// wait returns when all tasks have ended. No more can be started.
func (p *taskPool) wait() {
	close(p.next)
	p.running.Wait()
}
