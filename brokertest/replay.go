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
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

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
