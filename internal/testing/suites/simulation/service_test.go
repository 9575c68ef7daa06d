package simulation

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine"
)

const (
	day           = 24 * time.Hour
	firstHorizon  = 7 * day
	raisedHorizon = 30 * day

	ordersPerConsumer = 2
	faultyTime        = 2 * pause // of each later day; then the processes finish undisturbed
)

// A service is the part of a history in which all features meet: the consumers of a broker, a
// projection, retention and an operator run beside hosts, workers, relays and observers.
//
// It works on three days. Between them no process runs, so that time costs nothing:
//
//   - Day 0: the orders are published.
//   - Day 6: some are sent again, just inside the horizon.
//   - Day 8: the records of day 0 are pruned, while the broker replays what it has.
//
// The horizon can be raised before either of the later days.
type service struct {
	broker    *broker
	provider  *provider
	orders    map[string]*order
	orderList []*order // in a fixed order

	// These two change only while no process runs.
	horizon   time.Duration
	isLastDay bool

	isPruned    atomic.Bool       // today
	mayBePaused atomic.Bool       // the trigger "handle"
	projected   map[string]uint64 // rows by owner; guarded by world.mu
}

// serves reports whether the history has a service. Such a history takes much longer.
func (w *world) serves() bool { return w.seed%serviceEvery == 0 }

// serviceEvery is a prime, so that a service meets every choice of observers and clocks.
const serviceEvery = 11

// roll returns a number below n that depends only on the seed, the topic, and the topic's earlier rolls.
func (w *world) roll(topic string, n int) int { return w.dice.luck(w.seed, topic).IntN(n) }

// goesWrong reports true one time in n, as long as there are faults.
func (w *world) goesWrong(topic string, n int) bool { return !w.calm.Load() && w.roll(topic, n) == 0 }

func (w *world) publishOrders() {
	w.broker = newBroker(w)
	w.provider = &provider{world: w, keys: map[string]time.Time{}}
	w.orders = map[string]*order{}
	w.projected = map[string]uint64{}
	w.horizon = firstHorizon
	for _, c := range consumers {
		for n := range ordersPerConsumer {
			o := &order{key: fmt.Sprint(c.name, "-", n), consumer: c, isUnwanted: w.roll("receiver", 4) == 0}
			w.orders[o.key] = o
			w.orderList = append(w.orderList, o)
			w.broker.publish(o)
			if w.roll(o.key, 4) == 0 {
				w.broker.publish(o)
			}
		}
	}
}

// serve starts the runners of one process. All but the operator run in two processes.
func (w *world) serve(ctx context.Context, wg *sync.WaitGroup, p *process, number int) {
	start := func(name string, run func(context.Context, *process) error) {
		name = p.name + " " + name
		wg.Go(func() {
			time.Sleep(time.Duration(w.roll(name, int(latency)))) // the seed decides who subscribes first
			err := run(w.named(ctx, name), p)
			if err != nil && ctx.Err() == nil && !p.network.isDead() {
				w.fail("%s has ended: %v", name, err)
			}
		})
	}
	for i, c := range consumers {
		if i%2 == number%2 {
			start(c.name, func(ctx context.Context, p *process) error { return w.consume(ctx, p, c) })
		}
	}
	if number < 2 {
		start("retention", w.prune)
	} else {
		start("projection", w.project)
		start("entities", w.projectEntities)
	}
	if number == 0 {
		start("operator", w.operate)
	}
}

func (w *world) runLaterDays(ctx context.Context) {
	w.runDay(ctx, 6*day, func() {
		for _, o := range w.orderList {
			if w.roll(o.key, 3) == 0 {
				w.broker.publish(o)
			}
		}
	})
	w.isLastDay = true
	w.runDay(ctx, 2*day, func() { w.broker.replay(w.canReplay) })
	w.checkOrders()
	w.checkFailuresEnded()
	w.checkHandledAreNoProblem()
	// The next pass of retention finishes the erasures whose processes have died.
	if _, err := retention.PruneAll(ctx, engine.New(engine.DriverOf(w.db.Store), engineOptions), retention.Policy{}, nil); err != nil {
		w.fail("%v", err)
	}
}

// canReplay leaves out what was sent again and never answered. The store may not have seen such a
// publication, and after pruning it counts as a new order.
func (w *world) canReplay(p *publication) bool {
	return p.state != exhausted || w.clock().Now().Sub(p.at) > firstHorizon
}

func (w *world) runDay(ctx context.Context, after time.Duration, send func()) {
	if w.wrong != "" {
		return
	}
	time.Sleep(after)
	if w.roll("horizon", 4) == 0 {
		w.horizon = raisedHorizon
	}
	w.show("%v later, with a horizon of %v", after, w.horizon)
	w.calm.Store(false)
	w.isPruned.Store(false)
	send()
	calming := time.AfterFunc(faultyTime, w.calmDown)
	defer calming.Stop()
	w.runProcesses(ctx)
}

// unfinishedService says what the service still has to do today, or returns "". On the last day it
// replays exhausted publications until they get an answer.
func (w *world) unfinishedService(ctx context.Context) string {
	if w.isLastDay {
		w.broker.replay(func(p *publication) bool { return p.state == exhausted && w.canReplay(p) })
	}
	if w.broker.has(func(p *publication) bool { return p.state == inFlight }) {
		return "the broker waits for answers"
	}
	if !w.isPruned.Load() {
		return "retention has not finished its pass"
	}
	for _, o := range w.orderList {
		if o.consumer != lookupConsumer {
			continue
		}
		record, err := w.db.GetEvidence(ctx, o.recordKey())
		if err != nil || record.Unanswered || record.State == ack.EffectIndeterminate {
			return "the reconciler has not looked up " + o.key
		}
	}
	return w.unfinishedOwner(ctx)
}
