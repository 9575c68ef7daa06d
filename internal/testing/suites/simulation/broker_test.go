package simulation

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
)

const (
	deliveryLimit = 3
	ackWait       = 2 * lease // after it, the broker delivers a message again
)

// A publicationState says what the broker knows about a publication.
type publicationState string

const (
	inFlight     publicationState = "in flight"
	acknowledged publicationState = "acknowledged"
	rejected     publicationState = "rejected"
	exhausted    publicationState = "out of deliveries"
)

// A publication is one sending of an order. An order that is sent again has two.
type publication struct {
	order *order
	id    string
	at    time.Time

	state      publicationState
	deliveries int         // since it was published or replayed
	current    *delivery   // the one that can still be given back or extended
	timer      *time.Timer // of the next delivery
}

// A broker limits deliveries and loses answers. It knows nothing of what the library stores.
type broker struct {
	world *world
	ready map[*consumer]chan *publication

	// marksLast says that consumers can recognise the last delivery, as with JetStream. Otherwise
	// an exhausted message moves to a dead-letter queue without notice, as with SQS.
	marksLast bool

	// keeper says who has the body of a message after it was rejected.
	keeper ack.Keeper

	mu           sync.Mutex
	publications []*publication
}

func newBroker(w *world) *broker {
	b := &broker{world: w, ready: map[*consumer]chan *publication{}, marksLast: w.roll("broker", 2) == 0}
	if w.roll("keeper", 2) == 0 {
		b.keeper = ack.KeptByBroker
	}
	for _, c := range consumers {
		b.ready[c] = make(chan *publication, 64)
	}
	return b
}

func (b *broker) publish(o *order) {
	b.mu.Lock()
	defer b.mu.Unlock()
	p := &publication{order: o, id: fmt.Sprint(o.key, "#", len(b.publications)), at: b.world.clock().Now(), state: inFlight}
	b.publications = append(b.publications, p)
	b.schedule(p, 0)
}

// replay delivers the chosen publications again, with their old ids and times.
func (b *broker) replay(isChosen func(*publication) bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, p := range b.publications {
		if p.state != inFlight && isChosen(p) {
			p.state = inFlight
			p.deliveries = 0
			b.schedule(p, time.Duration(b.world.roll(p.id, int(lease))))
		}
	}
}

// schedule sets the time of the next delivery. The caller holds mu.
func (b *broker) schedule(p *publication, delay time.Duration) {
	if p.timer != nil {
		p.timer.Stop()
	}
	jitter := time.Duration(1 + b.world.roll(p.id, int(latency)))
	p.timer = time.AfterFunc(delay+jitter, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		p.current = nil
		switch {
		case p.state != inFlight:
		case p.deliveries >= deliveryLimit:
			p.state = exhausted
		default:
			b.ready[p.order.consumer] <- p
		}
	})
}

func (b *broker) has(matches func(*publication) bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.publications, matches)
}

// A subscription is the [ack.Source] of one consumer in one process.
type subscription struct {
	broker   *broker
	consumer *consumer
	process  *process
}

func (subscription) Confirms() bool { return true }

func (s subscription) Receive(ctx context.Context) (ack.Delivery, error) {
	for ctx.Err() == nil && !s.process.network.isDead() {
		select {
		case <-ctx.Done():
		case p := <-s.broker.ready[s.consumer]:
			if d := s.deliver(p); d != nil {
				return d, nil
			}
		}
	}
	return nil, countersign.ErrClosed
}

// deliver returns nil if a late answer has ended the publication meanwhile.
func (s subscription) deliver(p *publication) *delivery {
	b := s.broker
	b.mu.Lock()
	defer b.mu.Unlock()
	if p.state != inFlight {
		return nil
	}
	p.deliveries++
	p.current = &delivery{subscription: s, publication: p, message: ack.Message{
		ID: p.id, Key: p.order.key, Payload: []byte(p.order.key), PublishedAt: p.at, Keeper: b.keeper,
		ReceiveCount: p.deliveries, LastDelivery: b.marksLast && p.deliveries == deliveryLimit,
	}}
	if s.consumer == onceConsumer {
		p.current.message.Kind = "order"
		if crc32.ChecksumIEEE([]byte(p.order.key))%3 == 0 { // only its id keeps it from a second effect
			p.current.message.PublishedAt = time.Time{}
		}
	}
	b.schedule(p, ackWait)
	b.world.show("%s receives %s, delivery %d", s.process.name, p.id, p.deliveries)
	return p.current
}

// A delivery checks each answer at the moment when the consumer gives it.
type delivery struct {
	subscription
	publication *publication
	message     ack.Message
}

func (d *delivery) Message() ack.Message { return d.message }

func (d *delivery) Ack(context.Context) (bool, error) {
	err := d.send("acknowledges", func(p *publication) {
		d.broker.world.checkAcknowledged(p.order)
		p.state = acknowledged
	})
	return err == nil, err
}

func (d *delivery) Reject(_ context.Context, reason string) error {
	return d.send("rejects ("+reason+")", func(p *publication) {
		d.broker.world.checkRecorded(p)
		d.broker.world.checkBodyKept(p)
		p.state = rejected
	})
}

func (d *delivery) Nack(_ context.Context, reason string, delay time.Duration) error {
	return d.send("gives back ("+reason+")", func(p *publication) {
		if d.message.LastDelivery {
			d.broker.world.checkRecorded(p)
		}
		if p.current == d {
			d.broker.schedule(p, delay)
		}
	})
}

func (d *delivery) Extend(context.Context) error {
	return d.send("extends", func(p *publication) {
		if p.current == d {
			d.broker.schedule(p, ackWait)
		}
	})
}

// send takes an answer to the broker, unless it is lost or its process is dead.
func (d *delivery) send(verb string, apply func(*publication)) error {
	w := d.broker.world
	if d.process.network.isDead() || w.goesWrong(d.message.ID, 8) {
		return errLost
	}
	w.show("%s %s %s", d.process.name, verb, d.message.ID)
	d.broker.mu.Lock()
	defer d.broker.mu.Unlock()
	apply(d.publication)
	return nil
}
