package brokertest

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
)

const receiveTimeout = 30 * time.Second

// A queue is one attempt of a case.
type queue struct {
	*testing.T
	Harness
	Queue
	source ack.Source

	began     time.Time // no lease has begun earlier
	canRepeat bool      // false if every failure counts
}

func newQueue(t *testing.T, h Harness) *queue {
	t.Helper()
	q := &queue{T: t, Harness: h}
	if h.NewWithLease != nil {
		q.Queue = h.NewWithLease(t, h.Lease)
	} else {
		q.Queue = h.New(t)
	}
	q.Source = q.stoppedAtTheEnd(q.Source)
	if q.DeadLetters != nil {
		q.DeadLetters = q.stoppedAtTheEnd(q.DeadLetters)
	}
	if q.SourceWithoutDeadLetters != nil {
		q.SourceWithoutDeadLetters = q.stoppedAtTheEnd(q.SourceWithoutDeadLetters)
	}
	q.source = q.Source()
	q.began = time.Now()
	return q
}

func (q *queue) stoppedAtTheEnd(newSource func() ack.Source) func() ack.Source {
	return func() ack.Source {
		s := newSource()
		q.Cleanup(func() { q.stop(s) })
		return s
	}
}

// stop ends the use of a source as a gate does. Errors don't count, because a case may have closed its client.
func (q *queue) stop(s ack.Source) {
	q.stopFetching(s)
	if buffered, ok := s.(ack.BufferedSource); ok {
		ctx, cancel := context.WithTimeout(context.Background(), receiveTimeout/3)
		defer cancel()
		_ = buffered.Flush(ctx)
	}
}

// stopFetching leaves the next messages to other sources.
func (q *queue) stopFetching(s ack.Source) {
	buffered, ok := s.(ack.BufferedSource)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), receiveTimeout/3)
	defer cancel()
	fetched, _ := buffered.StopFetching(ctx)
	for _, d := range fetched {
		_ = d.Nack(ctx, "the consumer has stopped", 0)
	}
}

// needs skips a case whose optional function of the queue is missing.
func (q *queue) needs(name string, present bool) {
	q.Helper()
	if !present {
		q.Skipf("not run, because Queue.%s is nil", name)
	}
}

func (q *queue) must(action string, err error) {
	q.Helper()
	if err != nil {
		q.Fatalf("%s: %v", action, err)
	}
}

func payloadOf(key string) []byte { return []byte("payload of " + key) }

// oddPayloads returns what a source or a publisher might refuse, decode or trim.
func oddPayloads() [][]byte {
	everyByte := make([]byte, 256)
	for i := range everyByte {
		everyByte[i] = byte(i)
	}
	return [][]byte{{}, everyByte, []byte("b3JkZXI="), []byte(" {\"b\": 1.0, \"a\": \"é\"}\r\n")}
}

func (q *queue) publish(keys ...string) {
	q.Helper()
	for _, key := range keys {
		q.must("publish", q.Publish(q.Context(), key, payloadOf(key)))
	}
}

// next returns the next delivery, or nil if there is none for some time. Its payload must be that of its key.
func (q *queue) next(s ack.Source, wait time.Duration) ack.Delivery {
	q.Helper()
	d := q.nextOfAnyPayload(s, wait)
	if d == nil {
		return nil
	}
	switch m := d.Message(); {
	case m.ID == "":
		q.Errorf("Message().ID is empty")
	case string(m.Payload) != string(payloadOf(m.Key)):
		q.Errorf("the message with the key %q has the payload %q", m.Key, m.Payload)
	case !m.Deadline.IsZero() && time.Until(m.Deadline) <= 0:
		q.failOrRepeat("Message().Deadline has passed: %v", m.Deadline)
	}
	return d
}

func (q *queue) nextOfAnyPayload(s ack.Source, wait time.Duration) ack.Delivery {
	q.Helper()
	ctx, cancel := context.WithTimeout(q.Context(), wait)
	defer cancel()
	type received struct {
		ack.Delivery
		err error
	}
	ended := make(chan received, 1)
	go func() {
		d, err := s.Receive(ctx)
		ended <- received{d, err}
	}()
	var r received
	select {
	case r = <-ended:
	case <-time.After(wait + receiveTimeout):
		q.Fatalf("Receive did not return after its context had ended")
	}
	if r.err != nil && ctx.Err() == nil {
		q.Fatalf("receive: %v", r.err)
	}
	if r.err != nil {
		return nil
	}
	return r.Delivery
}

// receive returns the next delivery, which must come.
func (q *queue) receive(s ack.Source) ack.Delivery {
	q.Helper()
	d := q.next(s, receiveTimeout)
	if d == nil {
		q.Fatalf("got no delivery")
	}
	return d
}

// receiveKey returns the next delivery, which must have the key.
func (q *queue) receiveKey(s ack.Source, key string) ack.Delivery {
	q.Helper()
	d := q.next(s, receiveTimeout)
	if d == nil {
		q.Fatalf("got no delivery, want %q", key)
		return nil
	}
	if got := d.Message().Key; got != key {
		q.failOrRepeat("got the delivery %q, want %q", got, key)
	}
	return d
}

// receiveFirstOf returns the delivery of the first key, or of any key if the broker keeps no order, and the other keys.
func (q *queue) receiveFirstOf(keys []string) (d ack.Delivery, others []string) {
	q.Helper()
	if !q.Unordered {
		return q.receiveKey(q.source, keys[0]), keys[1:]
	}
	d = q.receive(q.source)
	i := slices.Index(keys, d.Message().Key)
	if i < 0 {
		q.failOrRepeat("got the delivery %q, want one of %q", d.Message().Key, keys)
	}
	return d, slices.Concat(keys[:i], keys[i+1:])
}

func (q *queue) ack(d ack.Delivery) {
	q.Helper()
	if confirmed, err := d.Ack(q.Context()); err != nil || confirmed != q.source.Confirms() {
		q.failOrRepeat("acknowledged, confirmed: %t, and the source says %t; %v", confirmed, q.source.Confirms(), err)
	}
}

// expectNoMessage reports a failure if there is another message.
func (q *queue) expectNoMessage() {
	q.Helper()
	if d := q.next(q.source, max(2*q.Lease, 200*time.Millisecond)); d != nil {
		q.failOrRepeat("message %+v came again", d.Message())
	}
}
