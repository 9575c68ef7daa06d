package chaos

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
)

// A step is something that happens to the cluster under load.
type step struct {
	name string
	take func(l *load) (report string)
}

// A target is a replica set that fails.
type target struct {
	name string
	set  clusters.ReplicaSet
	// holds reports whether the message with this id is stored in the set.
	holds func(id string) bool
}

// A fault is the loss of a server.
type fault struct {
	strike func()
	// failOver does what a short form does not leave to MongoDB's timeouts. It can be nil.
	failOver func()
	mend     func()
	// longest is when the fault is mended although the load has not recovered. 0 is never.
	longest time.Duration
}

func stepDown(to target) step {
	return step{"step-down: " + to.name, func(l *load) string {
		primary := to.set.AwaitHealthy()
		f := fault{strike: primary.StepDown, mend: func() { to.set.AwaitHealthy() }}
		if !l.form.isLong() { // the handover can fail
			f.failOver = func() { to.set.ElectOther(primary) }
		}
		return l.suffer(to.holds, f)
	}}
}

func killPrimary(to target) step {
	return losePrimary("kill -9", to, 0, clusters.MongoNode.Crash, clusters.MongoNode.Start)
}

// longestFreeze is when a frozen primary goes on, at the latest. A coordinator that has asked it for
// its vote waits as long as the connection is open, and the transaction keeps its locks on all shards.
const longestFreeze = 45 * time.Second

func freezePrimary(to target) step {
	return losePrimary("frozen primary", to, longestFreeze, clusters.MongoNode.Freeze, clusters.MongoNode.Thaw)
}

func isolatePrimary(to target) step {
	return losePrimary("partition", to, 0, to.set.Isolate, func(clusters.MongoNode) {})
}

func losePrimary(name string, to target, longest time.Duration, strike, mend func(clusters.MongoNode)) step {
	return step{name + ": " + to.name, func(l *load) string {
		primary := to.set.AwaitHealthy()
		f := fault{
			longest: longest,
			strike:  func() { strike(primary) },
			mend: func() {
				mend(primary)
				to.set.Rejoin()
				to.set.AwaitHealthy()
			},
		}
		if !l.form.isLong() {
			f.failOver = func() { to.set.Replace(primary) }
		}
		return l.suffer(to.holds, f)
	}}
}

// suffer strikes in the middle of a message's transaction, and mends the fault when the load has
// recovered. In the short form, one write is enough for that.
func (l *load) suffer(holds func(id string) bool, f fault) (report string) {
	l.t.Helper()
	held := l.holdMessage(holds)
	began := time.Now()
	f.strike()
	held.release()
	written := l.probe(holds)
	if f.failOver != nil {
		f.failOver()
	}
	resumed := l.watchEveryKind(written)
	clusters.Await(l.t, "the load to recover", func() bool {
		if f.longest > 0 && time.Since(began) > f.longest {
			return true
		}
		return written.isReached() && (!l.form.isLong() || resumed.isReached() && held.acknowledged.isReached())
	})
	mended := time.Since(began)
	f.mend()
	clusters.Await(l.t, "a write", written.isReached)
	clusters.Await(l.t, "work of every kind", resumed.isReached)
	clusters.Await(l.t, "the interrupted message", held.acknowledged.isReached)
	assert.Greater(l.t, held.runs.Load(), int32(1), "the fault has not hit the message's transaction")
	return fmt.Sprintf("first write after %v, every kind of work after %v, interrupted message after %v, mended after %v",
		written.since(began), resumed.since(began), held.acknowledged.since(began), rounded(mended))
}

// A moment is the first time that something has happened.
type moment struct{ at atomic.Pointer[time.Time] }

func (m *moment) reach() {
	now := time.Now()
	m.at.CompareAndSwap(nil, &now)
}

func (m *moment) isReached() bool                     { return m.at.Load() != nil }
func (m *moment) since(began time.Time) time.Duration { return rounded(m.at.Load().Sub(began)) }

func rounded(d time.Duration) time.Duration { return d.Round(100 * time.Millisecond) }

// watchEveryKind returns the moment at which work of each kind was done after another moment.
func (l *load) watchEveryKind(after *moment) *moment {
	var resumed moment
	l.callers.Go(func() {
		l.poll(after.isReached)
		before := l.progressSoFar()
		for _, k := range allKinds {
			l.poll(func() bool { return l.progressSoFar()[k] > before[k] })
		}
		resumed.reach()
	})
	return &resumed
}

// A heldMessage waits in its transaction, so that a fault hits the load on a machine of any speed.
type heldMessage struct {
	release      func()
	runs         atomic.Int32 // of its handler
	acknowledged moment
}

// holdMessage returns when a message has written its document. Its first delivery goes to the witness.
func (l *load) holdMessage(holds func(id string) bool) *heldMessage {
	l.t.Helper()
	i := l.nextItem(messages)
	for !holds(i.id()) || !l.form.hasJob(i.number) {
		i = l.nextItem(messages)
	}
	released := make(chan struct{})
	held := &heldMessage{release: sync.OnceFunc(func() { close(released) })}
	l.t.Cleanup(held.release)
	l.callers.Go(func() {
		l.deliver(0, messages, i, func(s *service, ctx context.Context, i item) error {
			if held.runs.Load() == 0 {
				s = l.witness
			}
			return s.sendMessageWith(ctx, i, func() {
				held.runs.Add(1)
				<-released
			})
		})
		held.acknowledged.reach()
	})
	clusters.Await(l.t, "a message in its transaction", func() bool { return held.runs.Load() > 0 })
	return held
}

// probeEvery is the resolution of the measured times.
const probeEvery = 250 * time.Millisecond

// probe sends new messages until one is answered, and returns the moment of that. None waits for an
// earlier one, which may hang on the lost server.
func (l *load) probe(holds func(id string) bool) *moment {
	var written moment
	ctx, answered := context.WithCancel(l.ctx)
	send := func(id string) {
		_, err := once.Do(ctx, l.services[0].db, once.Message{Handler: messageHandler, ID: id}, func(context.Context, *mongo.Tx) (bool, error) { return true, nil })
		if err != nil {
			assert.True(l.t, ctx.Err() != nil || mayPass(err), "a probe: %v", err)
			return
		}
		written.reach()
		answered()
	}
	l.callers.Go(func() {
		defer answered()
		for ctx.Err() == nil {
			id := "probe-" + l.nextItem("probes").id()
			if holds(id) {
				l.callers.Go(func() { send(id) })
				_ = runner.Sleep(ctx, probeEvery)
			}
		}
	})
	return &written
}
