package natsjetstream_test

import (
	"cmp"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/ops"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

func TestWaysBack(t *testing.T) {
	t.Parallel()
	brokerrun.RunWaysBack(t, brokerrun.WaysBack[*sharedStream]{
		New:       newSharedStream,
		HasTopics: true,
		Ways: []brokerrun.Way[*sharedStream]{
			{Name: "as it is", Letter: brokerrun.OurLetter, Send: (*sharedStream).sendAsItIs},
			{Name: "with the sender's id", Letter: brokerrun.OurLetter, Send: (*sharedStream).sendWithSendersID},
		},
		Exceptions: []brokerrun.Exception{{
			Way: "as it is", Keys: []brokerrun.KeyRule{brokerrun.DefaultKey, brokerrun.PayloadKey}, Neighbour: brokerrun.KindAndID,
			Reason:  "its Key reads the letter's own Nats-Msg-Id, as an archive of dead letters rightly does",
			Warning: brokerrun.WarnsOfNeighbours,
		}},
	})
}

// A sharedStream is a [brokerrun.Topic]. Its dead letters have a stream of their own.
type sharedStream struct {
	t            *testing.T
	js           jetstream.JetStream
	orders, dead jetstream.Stream
	letter       brokerrun.Letter
}

const placedSubject = "orders.placed"

func newSharedStream(t *testing.T, letter brokerrun.Letter) *sharedStream {
	s := &sharedStream{t: t, js: newNode(t).js, letter: letter}
	s.orders = must(s.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "orders", Subjects: []string{placedSubject}, Duplicates: 100 * time.Millisecond}))
	s.dead = must(s.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "dead"}))
	return s
}

var keyFunctions = map[brokerrun.KeyRule]func(jetstream.Msg) string{
	brokerrun.KindAndID:  func(msg jetstream.Msg) string { return msg.Subject() + "/" + msg.Headers().Get(jetstream.MsgIDHeader) },
	brokerrun.PayloadKey: func(msg jetstream.Msg) string { return string(msg.Data()) },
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
	options := natsjetstream.SourceOptions{Key: keyFunctions[key]}
	if consumer == brokerrun.FirstConsumer && s.letter == brokerrun.OurLetter {
		options.DeadLetter = "dead"
		options.DeadLetterPublisher = s.js
	}
	return natsjetstream.Source(must(s.orders.CreateOrUpdateConsumer(s.t.Context(), jetstream.ConsumerConfig{Durable: consumer})), options)
}

func (s *sharedStream) LetterSource() ack.Source {
	return natsjetstream.Source(must(s.dead.CreateConsumer(s.t.Context(), jetstream.ConsumerConfig{Durable: "letters"})), natsjetstream.SourceOptions{})
}

func (s *sharedStream) PublishStored(letter ops.DeadLetter) {
	header := nats.Header{}
	for _, h := range letter.Headers {
		header.Add(h.Name, string(h.Value))
	}
	s.send(letter.Subject, letter.Body, header)
}

func (s *sharedStream) lastLetter() *jetstream.RawStreamMsg {
	return must(s.dead.GetLastMsgForSubject(s.t.Context(), "dead"))
}

func (s *sharedStream) sendAsItIs() {
	letter := s.lastLetter()
	s.send(letter.Header.Get(natsjetstream.HeaderSubject), letter.Data, letter.Header)
}

func (s *sharedStream) sendWithSendersID() {
	letter := s.lastLetter()
	letter.Header.Set(jetstream.MsgIDHeader, cmp.Or(letter.Header.Get(natsjetstream.HeaderSenderID), letter.Header.Get(natsjetstream.HeaderID)))
	s.send(letter.Header.Get(natsjetstream.HeaderSubject), letter.Data, letter.Header)
}

func TestReturnedLetterCanBeRejectedAgain(t *testing.T) {
	t.Parallel()
	s := newSharedStream(t, brokerrun.OurLetter)
	brokerrun.CheckSecondLetter(t, s, s.sendAsItIs)
}

func TestKeyOfAReturnedLetterFollowsItsID(t *testing.T) {
	t.Parallel()
	withKind := keyFunctions[brokerrun.KindAndID]
	onlyID := func(msg jetstream.Msg) string { return msg.Headers().Get(jetstream.MsgIDHeader) }
	for name, c := range map[string]struct {
		key      func(jetstream.Msg) string
		id, want string // id is empty if the letter keeps its own
	}{
		"an operator's new id":       {key: withKind, id: "event-2", want: placedSubject + "/event-2"},
		"the letter's key as its id": {key: withKind, id: placedSubject + "/event-1", want: placedSubject + "/event-1"},
		"a Key that takes the id":    {key: onlyID, want: "event-1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSharedStream(t, brokerrun.OurLetter)
			consumer := must(s.orders.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "orders"}))
			source := natsjetstream.Source(consumer, natsjetstream.SourceOptions{Key: c.key, DeadLetter: "dead", DeadLetterPublisher: s.js})
			s.Publish("event-1", nil)
			require.NoError(t, receive(t, source).Reject(t.Context(), "on purpose"))
			header := s.lastLetter().Header
			header.Set(jetstream.MsgIDHeader, cmp.Or(c.id, header.Get(jetstream.MsgIDHeader)))
			s.send(placedSubject, nil, header)
			require.Equal(t, c.want, receive(t, source).Message().Key)
		})
	}
}

func TestArchiveGetsTheLettersOwnID(t *testing.T) {
	t.Parallel()
	s := newSharedStream(t, brokerrun.OurLetter)
	s.Publish("event-1", nil)
	require.NoError(t, receive(t, s.Source(brokerrun.FirstConsumer, brokerrun.DefaultKey)).Reject(t.Context(), "on purpose"))
	onlyID := func(msg jetstream.Msg) string { return msg.Headers().Get(jetstream.MsgIDHeader) }
	consumer := must(s.dead.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "archive"}))
	archive := natsjetstream.Source(consumer, natsjetstream.SourceOptions{Key: onlyID})
	require.Equal(t, s.lastLetter().Header.Get(jetstream.MsgIDHeader), receive(t, archive).Message().Key)
}
