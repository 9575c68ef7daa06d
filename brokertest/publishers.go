package brokertest

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
)

// The cases of this file test a [relay.Publisher]. They receive while they publish, because some brokers let a publisher wait for
// the acknowledgment of a consumer.

const publishedVersion = 3

func newPublication(owner string, payload []byte) relay.Publication {
	var id [16]byte
	_, _ = rand.Read(id[:]) // it never fails
	return relay.Publication{
		ID: fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:]), Owner: owner, Attempt: 1,
		Effect: durable.Effect{ID: rand.Text(), Kind: "brokertest", Payload: durable.Payload{SchemaVersion: publishedVersion, CodecVersion: 1, Bytes: payload}},
	}
}

// send publishes as a relay does, with a time limit.
func (q *queue) send(p relay.Publisher, pub relay.Publication, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(q.Context(), limit)
	defer cancel()
	return p.Publish(ctx, pub)
}

// An inbox has the messages that a consumer has handled.
type inbox struct {
	mu       sync.Mutex
	messages []ack.Message
}

func (in *inbox) add(m ack.Message) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.messages = append(in.messages, m)
}

func (q *queue) openInbox() *inbox { return q.openInboxOf(q.source, newDatabase()) }

func (q *queue) openInboxOf(s ack.Source, db *database) *inbox {
	in := &inbox{}
	q.consume(s, db, 1, func(_ context.Context, m ack.Message) { in.add(m) })
	return in
}

// expectPublished waits for the message of a publication, and returns its place in the inbox.
func (q *queue) expectPublished(in *inbox, pub relay.Publication) (place int) {
	q.Helper()
	var m ack.Message
	found := eventually(func() bool {
		in.mu.Lock()
		defer in.mu.Unlock()
		place = slices.IndexFunc(in.messages, func(m ack.Message) bool { return m.Key == pub.ID })
		if place >= 0 {
			m = in.messages[place]
		}
		return place >= 0
	})
	want := pub.Effect.Payload.Bytes
	if !found {
		q.Fatalf("%.40q was reported as published, and no message has the id of its publication as the key", want)
	}
	if !bytes.Equal(m.Payload, want) || m.SchemaVersion != publishedVersion {
		q.Errorf("%.40q has arrived as %.40q, with the schema version %d", want, m.Payload, m.SchemaVersion)
	}
	return place
}

// expectPassing checks the error of a publication that the broker has not taken, and that can succeed later.
func (q *queue) expectPassing(situation string, err error) {
	q.Helper()
	rejected := reflect.New(reflect.TypeOf(relay.Rejected(errors.ErrUnsupported))).Interface()
	switch {
	case err == nil:
		q.Errorf("%s, a message was reported as published", situation)
	case runner.IsNever(err), errors.As(err, rejected):
		q.Errorf("%s, the error is permanent, and a retry could help: %v", situation, err)
	}
}

func publishOddPayloads(q *queue) {
	q.needs("Publisher", q.Publisher != nil)
	in := q.openInbox()
	publisher := q.Publisher()
	for _, payload := range oddPayloads() {
		pub := newPublication("customer «Zoë» / 42", payload)
		q.must("publish", q.send(publisher, pub, receiveTimeout))
		q.expectPublished(in, pub)
	}
}

// sendMessages runs a relay on what [relay.Send] allows: no key, any key, and no payload.
func sendMessages(q *queue) {
	q.needs("Publisher", q.Publisher != nil)
	in := q.openInbox()
	db := memory.New()
	publisher := q.Publisher()
	messages := []relay.Message{
		{Kind: "brokertest", Payload: []byte("without a key")},
		{Kind: "brokertest", Key: "without a payload"},
		{Kind: "brokertest", Key: " a key\r\nof two lines, «Zoë» \x01", Payload: []byte("with an odd key")},
		{Kind: "brokertest", Key: strings.Repeat("é", 200), Payload: []byte("with a long key")},
	}
	q.must("send", relay.Send(q.Context(), db, messages...))
	ctx, stop := context.WithCancel(q.Context())
	var relaying sync.WaitGroup
	defer relaying.Wait()
	defer stop()
	relaying.Go(func() { _ = relay.New(db, publisher, relay.Options{}).Run(ctx) })
	for _, m := range messages {
		hasArrived := func() bool {
			in.mu.Lock()
			defer in.mu.Unlock()
			return slices.ContainsFunc(in.messages, func(got ack.Message) bool { return bytes.Equal(got.Payload, m.Payload) })
		}
		if !eventually(hasArrived) {
			q.Fatalf("the message with the key %.40q and the payload %q has not arrived", m.Key, m.Payload)
		}
	}
}

func publishInOrder(q *queue) {
	q.needs("Publisher", q.Publisher != nil)
	if q.Unordered {
		q.Skip("not run, because Harness.Unordered is set")
	}
	in := q.openInbox()
	publisher := q.Publisher()
	owners := make([][]relay.Publication, 3)
	failures := make([]error, len(owners))
	var publishing sync.WaitGroup
	for owner := range owners {
		publishing.Go(func() {
			for i := 0; i < 8 && failures[owner] == nil; i++ {
				pub := newPublication(fmt.Sprint("owner-", owner), fmt.Append(nil, i))
				owners[owner] = append(owners[owner], pub)
				failures[owner] = q.send(publisher, pub, receiveTimeout)
			}
		})
	}
	publishing.Wait()
	q.must("publish", errors.Join(failures...))
	for _, publications := range owners {
		var places []int
		for _, pub := range publications {
			places = append(places, q.expectPublished(in, pub))
		}
		if !slices.IsSorted(places) {
			q.failOrRepeat("the messages of one owner have arrived at the places %v", places)
		}
	}
}

func publishTooMuch(q *queue) {
	q.needs("Publisher", q.Publisher != nil)
	if q.MaxBytes == 0 {
		q.Skip("not run, because Queue.MaxBytes is 0")
	}
	in := q.openInbox()
	publisher := q.Publisher()
	payload := make([]byte, q.MaxBytes+1)
	_, _ = rand.Read(payload) // it can't be compressed
	err := q.send(publisher, newPublication("owner", payload), receiveTimeout)
	if _, isLimit := errors.AsType[*countersign.LimitError](err); !isLimit || !runner.IsNever(err) {
		q.Errorf("above the size limit, want a *countersign.LimitError in relay.Never, got %v", err)
	}
	q.expectPublishedAfterRetries(in, publisher, newPublication("owner", []byte("small")))
}

func (q *queue) expectPublishedAfterRetries(in *inbox, p relay.Publisher, pub relay.Publication) {
	q.Helper()
	var err error
	eventually(func() bool {
		err = q.send(p, pub, receiveTimeout/3)
		return err == nil || runner.IsNever(err)
	})
	q.must("publish after a failure", err)
	q.expectPublished(in, pub)
}

func publishUnrouted(q *queue) {
	q.needs("UnroutedPublisher", q.UnroutedPublisher != nil)
	q.expectPassing("without a destination", q.send(q.UnroutedPublisher(), newPublication("owner", []byte("a")), idleTime))
}

func publishAfterClose(q *queue) {
	q.needs("Publisher", q.Publisher != nil)
	q.needs("Close", q.Close != nil)
	publisher := q.Publisher()
	q.must("close", q.Close(q.Context()))
	q.expectPassing("with a closed client", q.send(publisher, newPublication("owner", []byte("a")), idleTime))
}

func publishDuringRestart(q *queue) {
	q.needs("Publisher", q.Publisher != nil)
	q.needs("Restart", q.Restart != nil)
	in := q.openInbox()
	publisher := q.Publisher()
	q.expectPublishedAfterRetries(in, publisher, newPublication("owner", []byte("before")))
	q.expectNoBacklog() // an acknowledgment that is lost in the restart would only make the case slow
	pub := newPublication("owner", []byte("during"))
	q.must("restart", q.Restart(q.Context(), func() {
		q.expectPassing("while the broker is down", q.send(publisher, pub, downTime))
	}))
	pub.Attempt++
	pub.Repeated = true
	q.expectPublishedAfterRetries(in, publisher, pub)
}
