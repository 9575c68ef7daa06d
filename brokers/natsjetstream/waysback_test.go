package natsjetstream_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWaysBack(t *testing.T) {
	t.Parallel()
	brokerrun.RunWaysBack(t, brokerrun.WaysBack[*sharedStream]{
		New:       func(t *testing.T, _ brokerrun.Letter) *sharedStream { return newSharedStream(t) },
		HasTopics: true,
	})
}

// A sharedStream is a [brokerrun.Topic].
type sharedStream struct {
	t      *testing.T
	js     jetstream.JetStream
	orders jetstream.Stream
}

const placedSubject = "orders.placed"

func newSharedStream(t *testing.T) *sharedStream {
	s := &sharedStream{t: t, js: newNode(t).js}
	s.orders = must(s.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders.*"}, Duplicates: 100 * time.Millisecond}))
	return s
}

var keyFunctions = map[brokerrun.KeyRule]func(jetstream.Msg) string{
	brokerrun.KindAndID:  func(msg jetstream.Msg) string { return msg.Subject() + "/" + msg.Headers().Get(jetstream.MsgIDHeader) },
	brokerrun.PayloadKey: func(msg jetstream.Msg) string { return string(msg.Data()) },
	brokerrun.NoKey:      func(jetstream.Msg) string { return "" },
}

// send publishes a message, after the stream's duplicate window if that is necessary.
func (s *sharedStream) send(subject string, data []byte, header nats.Header) {
	pulltest.Await(s.t, "the end of the duplicate window", func() bool {
		return !must(s.js.PublishMsg(s.t.Context(), &nats.Msg{Subject: subject, Data: data, Header: header})).Duplicate
	})
}

func (s *sharedStream) Publish(id string, payload []byte) {
	s.send(placedSubject, payload, nats.Header{jetstream.MsgIDHeader: {id}})
}

func (s *sharedStream) Source(consumer string, key brokerrun.KeyRule) ack.Source {
	return s.sourceWithKey(consumer, keyFunctions[key])
}

func (s *sharedStream) sourceWithKey(consumer string, key func(jetstream.Msg) string) ack.Source {
	c := must(s.orders.CreateOrUpdateConsumer(s.t.Context(), jetstream.ConsumerConfig{Durable: consumer}))
	return natsjetstream.Source(c, natsjetstream.SourceOptions{Key: key})
}

func TestLetterOfAnOlderReleaseKeepsItsKey(t *testing.T) {
	t.Parallel()
	const ownID, letterKey = "dead-letter/orders.dead/orders/1@1", placedSubject + "/event-1"
	withKind := keyFunctions[brokerrun.KindAndID]
	for name, c := range map[string]struct {
		key               func(jetstream.Msg) string
		subject, id, want string
	}{
		"as it is":                   {withKind, placedSubject, ownID, letterKey},
		"with the sender's id":       {withKind, placedSubject, "event-1", letterKey},
		"the letter's key as its id": {withKind, placedSubject, letterKey, letterKey},
		"an operator's new id":       {withKind, placedSubject, "event-2", placedSubject + "/event-2"},
		"a neighbour without Key":    {nil, placedSubject, ownID, "event-1"},
		"read where it is":           {nil, "orders.dead", ownID, letterKey},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSharedStream(t)
			s.send(c.subject, nil, nats.Header{
				jetstream.MsgIDHeader: {c.id}, "Countersign-Id": {letterKey}, "Countersign-Sender-Id": {"event-1"},
				"Countersign-Reason": {"failed"}, "Countersign-Subject": {placedSubject},
			})
			m := pulltest.Receive(t, s.sourceWithKey("orders", c.key)).Message()
			assert.Equal(t, c.want, m.Key)
			assert.Equal(t, placedSubject, m.Kind)
			assert.True(t, m.WasDeadLetter)
			assert.Equal(t, c.key != nil, m.KeyIsCustom)
		})
	}
}

func TestReplayGivesKeyThePositionOfItsMessage(t *testing.T) {
	t.Parallel()
	s := newSharedStream(t)
	s.send(placedSubject, nil, nil)
	source := s.sourceWithKey("orders", func(msg jetstream.Msg) string {
		meta := must(msg.Metadata())
		return fmt.Sprint(meta.Stream, meta.Sequence.Stream, meta.Timestamp.UnixNano())
	})
	m := pulltest.Receive(t, source).Message()
	e := ack.Envelope{Subject: m.Subject, NeedsKey: true, ID: m.ID, PublishedAt: m.PublishedAt}
	require.Equal(t, m.Key, must(source.(ack.ReplaySource).DecodeLetter(e)).Key)
}
