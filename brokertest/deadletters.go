package brokertest

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

// A watchedSource calls a function before each Reject.
type watchedSource struct {
	ack.Source
	beforeReject func()
}

type watchedDelivery struct {
	ack.Delivery
	beforeReject func()
}

func (s watchedSource) Receive(ctx context.Context) (ack.Delivery, error) {
	d, err := s.Source.Receive(ctx)
	if err != nil {
		return nil, err
	}
	return watchedDelivery{d, s.beforeReject}, nil
}

func (d watchedDelivery) Reject(ctx context.Context, reason string) error {
	d.beforeReject()
	return d.Delivery.Reject(ctx, reason)
}

// keepDeadLetter sends a message whose key belongs to another one.
func keepDeadLetter(q *queue) {
	q.needs("DeadLetters", q.DeadLetters != nil)
	deadLetters := q.DeadLetters()
	db := q.databaseWithAnswer("a")
	var version uint32
	if q.PublishWithVersion != nil {
		version = 7
		q.must("publish", q.PublishWithVersion(q.Context(), "a", payloadOf("a"), version))
	} else {
		q.publish("a")
	}
	var wasRecorded atomic.Bool
	q.consume(watchedSource{q.source, func() {
		page, err := db.ListRefusedDeliveries(context.Background(), ack.ListRefusedDeliveries{Key: handlerName + ":a"})
		wasRecorded.Store(err == nil && len(page.Deliveries) > 0)
	}}, db, 1, nil)
	m := q.receiveDeadLetter(deadLetters)
	if m.Key != "a" || !bytes.Equal(m.Payload, payloadOf("a")) || m.SchemaVersion != version {
		q.Errorf("the dead letter has the key %q, the payload %q and the schema version %d", m.Key, m.Payload, m.SchemaVersion)
	}
	if !wasRecorded.Load() {
		q.Errorf("the message is a dead letter, and its refusal was not recorded before")
	}
	q.expectNoBacklog()
}

// databaseWithAnswer returns a database in which another message has a key.
func (q *queue) databaseWithAnswer(key string) *database {
	q.Helper()
	db := newDatabase()
	_, err := once.Do(q.Context(), db, once.Message{Handler: handlerName, ID: key}, func(context.Context, *memory.Tx) (bool, error) { return true, nil })
	q.must("answer another message", err)
	return db
}

// keepLetterInStore finds a source that refuses to start without a destination, or that claims to have one.
func keepLetterInStore(q *queue) {
	q.needs("SourceWithoutDeadLetters", q.SourceWithoutDeadLetters != nil)
	db := q.databaseWithAnswer("a")
	q.publish("a")
	c := q.consume(q.SourceWithoutDeadLetters(), db, 1, nil)
	var letters []ops.DeadLetter
	eventually(func() bool {
		letters, _ = ops.ReadDeadLetters(q.Context(), db.Store, countersign.NewSubject(countersign.DeliverySubject, handlerName+":a"))
		return len(letters) > 0 || c.hasEnded()
	})
	if c.hasEnded() {
		q.Fatalf("the consumer has ended: %v", c.err)
	}
	if len(letters) != 1 || !bytes.Equal(letters[0].Body, payloadOf("a")) {
		q.Fatalf("the store has the dead letters %+v, want one with the body %q", letters, payloadOf("a"))
	}
	q.expectNoBacklog()
}

func (q *queue) receiveDeadLetter(s ack.Source) ack.Message {
	q.Helper()
	d := q.nextOfAnyPayload(s, receiveTimeout)
	if d == nil {
		q.Fatalf("the rejected message is not at the dead-letter destination")
		return ack.Message{}
	}
	_, _ = d.Ack(q.Context())
	return d.Message()
}

func keepForeignDeadLetter(q *queue) {
	q.needs("DeadLetters", q.DeadLetters != nil)
	q.needs("PublishWithoutKey", q.PublishWithoutKey != nil)
	deadLetters := q.DeadLetters()
	for _, payload := range oddPayloads() {
		if !q.publishForeign(payload) {
			continue
		}
		ctx, cancel := context.WithTimeout(q.Context(), receiveTimeout)
		d, err := q.source.Receive(ctx)
		cancel()
		q.skipIfKeyless(err)
		q.must("receive", err)
		if err := d.Reject(q.Context(), "a reason\r\nof two lines, with \x00, \xff and é"); err != nil {
			q.failOrRepeat("reject: %v", err)
		}
		if got := q.receiveDeadLetter(deadLetters).Payload; !bytes.Equal(got, payload) {
			q.failOrRepeat("the dead letter of %q has the payload %q", payload, got)
		}
	}
}

func breakDeadLetters(q *queue) {
	q.needs("BreakDeadLetters", q.BreakDeadLetters != nil)
	if q.DeadLetters != nil {
		q.DeadLetters()
	}
	q.publish("a")
	d := q.receiveKey(q.source, "a")
	q.must("break the dead-letter destination", q.BreakDeadLetters(q.Context()))
	ctx, cancel := context.WithTimeout(q.Context(), idleTime)
	defer cancel()
	if d.Reject(ctx, "it can't be handled") == nil {
		q.Fatalf("a message was rejected, and its dead-letter destination has not taken it")
	}
	q.ack(q.receiveKey(q.source, "a"))
}

// publishForeign reports whether the broker can carry the payload.
func (q *queue) publishForeign(payload []byte) bool {
	q.Helper()
	err := q.PublishWithoutKey(q.Context(), payload)
	if errors.Is(err, errors.ErrUnsupported) {
		q.Logf("the broker can't carry the payload %.20q", payload)
		return false
	}
	q.must("publish", err)
	return true
}

// replayLetters gives messages up, replays them, and compares what the handler has got each time.
func replayLetters(q *queue) {
	q.needs("SourceWithoutDeadLetters", q.SourceWithoutDeadLetters != nil)
	source, ok := q.SourceWithoutDeadLetters().(ack.ReplaySource)
	if !ok {
		q.Skip("not run, because the source is no ack.ReplaySource: operators can't replay its dead letters")
	}
	db := newDatabase()
	failed, replayed := &inbox{}, &inbox{}
	var isFixed atomic.Bool
	ctx, cancel := context.WithCancel(q.Context())
	c := &consumer{cancel: cancel, ended: make(chan struct{})}
	q.Cleanup(c.stop)
	go func() {
		defer close(c.ended)
		c.err = ack.Once(ctx, source, db, handlerName, func(_ context.Context, _ *memory.Tx, m ack.Message) (bool, error) {
			if !isFixed.Load() {
				failed.add(m)
				return false, errors.New("on purpose")
			}
			replayed.add(m)
			return true, nil
		}, ack.Options{AttemptLimit: 1, Logger: slog.New(slog.DiscardHandler)})
	}()

	keys := q.publishForReplay()
	for _, key := range keys {
		q.expectDecoded(source, q.awaitLetter(db, key), q.awaitMessage(failed, key))
	}
	isFixed.Store(true)
	for _, key := range keys {
		_, err := ops.Do(q.Context(), db.Store, ops.Decision{Action: ops.Replay, Subject: letterSubject(key), Operator: "brokertest", Reason: "fixed"})
		if refusal, ok := errors.AsType[*ops.ReplayError](err); !ok || refusal.Why != "handled" { // the broker can have repeated it
			q.must("replay", err)
		}
		q.expectSameMessage(q.awaitMessage(replayed, key), q.awaitMessage(failed, key))
	}
}

// publishForReplay publishes a message in each way that the queue has, and returns their keys.
func (q *queue) publishForReplay() (keys []string) {
	q.Helper()
	q.publish("plain")
	keys = append(keys, "plain")
	if q.PublishWithHeaders != nil {
		headers := map[string]string{"tenant": "«Zoë», 100%", "traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}
		q.must("publish", q.PublishWithHeaders(q.Context(), "foreign", payloadOf("foreign"), headers))
		keys = append(keys, "foreign")
	}
	if q.Publisher == nil {
		return keys
	}
	publisher := q.Publisher()
	for _, payload := range oddPayloads()[:2] { // which some brokers must encode
		pub := newPublication("an owner", payload)
		q.must("publish", q.send(publisher, pub, receiveTimeout))
		keys = append(keys, pub.ID)
	}
	return keys
}

func letterSubject(key string) countersign.Subject {
	return countersign.NewSubject(countersign.DeliverySubject, handlerName+":"+key)
}

func (q *queue) awaitLetter(db *database, key string) ops.DeadLetter {
	q.Helper()
	var letters []ops.DeadLetter
	isKept := eventually(func() bool {
		letters, _ = ops.ReadDeadLetters(q.Context(), db.Store, letterSubject(key))
		return len(letters) > 0 && !letters[0].Provisional
	})
	if !isKept {
		q.Fatalf("the message with the key %q has not become a dead letter in the store", key)
	}
	return letters[0]
}

func envelopeOf(letter ops.DeadLetter) ack.Envelope {
	e := ack.Envelope{Subject: letter.Subject, RoutingKey: letter.OrderKey, Body: letter.Body}
	for _, h := range letter.Headers {
		e.Headers = append(e.Headers, ack.Header(h))
	}
	return e
}

// expectDecoded checks what the source alone makes of a letter. The letters of older releases have stored nothing else.
func (q *queue) expectDecoded(source ack.ReplaySource, letter ops.DeadLetter, want ack.Message) {
	q.Helper()
	got, err := source.DecodeLetter(envelopeOf(letter))
	q.must("decode a dead letter", err)
	if !bytes.Equal(got.Payload, want.Payload) {
		q.Fatalf("the letter was decoded with the Payload %q, want %q", got.Payload, want.Payload)
	}
	if got.Kind != want.Kind || got.Subject != want.Subject {
		q.Errorf("the letter was decoded with the Kind %q and the Subject %q, want %q and %q", got.Kind, got.Subject, want.Kind, want.Subject)
	}
}

func (q *queue) expectSameMessage(got, want ack.Message) {
	q.Helper()
	texts := func(m ack.Message) []string {
		return []string{m.Key, m.Kind, m.Subject, m.OrderKey, m.Traceparent, m.Tracestate, string(m.Payload)}
	}
	isSameHeader := func(a, b ack.Header) bool { return a.Name == b.Name && bytes.Equal(a.Value, b.Value) }
	isSame := slices.Equal(texts(got), texts(want)) && slices.EqualFunc(got.Headers, want.Headers, isSameHeader)
	if !isSame || got.SchemaVersion != want.SchemaVersion || !got.PublishedAt.Equal(want.PublishedAt) {
		q.failOrRepeat("the replayed message is %+v, want %+v", got, want)
	}
}
