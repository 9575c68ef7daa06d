package brokerrun

import (
	"fmt"
	"slices"
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A KeyRule is how a source finds the key of a message.
type KeyRule string

// The rules of the table.
const (
	DefaultKey KeyRule = "default key"
	KindAndID  KeyRule = "kind and id" // the kind, a slash, and the sender's id
	PayloadKey KeyRule = "payload key" // the whole payload
	NoKey      KeyRule = "no key"      // a function that finds nothing
)

var keyRules = []KeyRule{DefaultKey, KindAndID, PayloadKey}

// A Letter says who makes a dead letter.
type Letter string

// The letters of the table.
const (
	OurLetter     Letter = "our letter"      // a source copies the message to the destination of its queue's policy
	BrokersLetter Letter = "broker's letter" // the broker moves the message by its own policy
	StoredLetter  Letter = "stored letter"   // the consumer keeps the message in its database
)

// FirstConsumer is the name of the consumer whose message becomes a dead letter.
const FirstConsumer = "first"

// A Topic is the broker's part in one run of the table. Its methods fail the test if the broker does.
type Topic interface {
	// Publish sends a message as its sender does. It can be called again with the same id.
	Publish(id string, payload []byte)
	// Source returns a source of a consumer, which gets every message that is published from now on. The first consumer
	// has the dead-letter destination that the run's [Letter] needs, and can ask for a second source.
	Source(consumer string, key KeyRule) ack.Source
}

// A Way is a documented way to send a dead letter back.
type Way[T Topic] struct {
	Name   string
	Letter Letter
	// Send takes the only dead letter and sends it back. For a [BrokersLetter], the first consumer is stopped, and Send
	// first lets the broker make the letter.
	Send func(topic T)
	// Reader returns a source that reads the letter where it is, after Send. It is nil for other ways.
	Reader func(topic T, key KeyRule) ack.Source
	// IsPrivate says that the other consumers of the topic don't get the message.
	IsPrivate bool
}

// replayed is the way that all brokers have. [RunWaysBack] adds it.
const replayed = "replay"

// WaysBack is one broker's part of the table.
type WaysBack[T Topic] struct {
	New  func(t *testing.T, letter Letter) T
	Ways []Way[T]

	HasTopics  bool // several consumers can get one message
	HasOwnKeys bool // the source makes a key up if the Key function finds none
}

// RunWaysBack checks that a dead letter that comes back is the same message. It combines each way back with each kind
// of consumer and each [KeyRule]. If the broker has topics, a second consumer for each rule reads the same one.
//
// In each run, the first consumer fails, its message becomes a dead letter, and an operator sends that back. Then the
// sender repeats the message too. Each consumer must have had its effect once, by books that the library doesn't see.
//
// Only make thorough runs the whole table. Otherwise each way runs once or twice.
//
// RunWaysBack also checks the replay of a message without a key, and a rejection that nobody would keep.
func RunWaysBack[T Topic](t *testing.T, table WaysBack[T]) {
	t.Run("own loop", func(t *testing.T) {
		t.Parallel()
		runOwnLoop(t, table.New(t, StoredLetter))
	})
	for _, kind := range []consumerKind{gateThatGivesUp, onceConsumer} {
		for _, key := range keyRules {
			if table.HasOwnKeys || !tier.IsThorough() && key != KindAndID {
				continue
			}
			t.Run(fmt.Sprintf("no key/%s/%s", kind, key), func(t *testing.T) {
				t.Parallel()
				runKeyless(t, table.New(t, StoredLetter), kind, key)
			})
		}
	}
	ways := append(slices.Clone(table.Ways), Way[T]{Name: replayed, Letter: StoredLetter, IsPrivate: true})
	for _, way := range ways {
		for _, kind := range kindsFor(way.Letter) {
			for _, key := range keyRules {
				if !tier.IsThorough() && !table.isInSample(way, kind, key) {
					continue
				}
				t.Run(fmt.Sprintf("%s/%s/%s/%s", way.Letter, way.Name, kind, key), func(t *testing.T) {
					t.Parallel()
					r := &tableRun[T]{T: t, table: table, topic: table.New(t, way.Letter), way: way, kind: kind, key: key}
					r.start()
					r.makeLetter()
					r.sendBack()
					r.repeat()
					r.checkBooks()
				})
			}
		}
	}
}

// kindsFor returns the kinds of consumers that can have a letter.
func kindsFor(letter Letter) []consumerKind {
	if letter == BrokersLetter { // a gate that gives a message up makes the letter itself
		return []consumerKind{gateInDoubt, onceConsumer}
	}
	if letter == StoredLetter { // the replay of a call in doubt is refused
		return []consumerKind{gateThatGivesUp, onceConsumer}
	}
	return []consumerKind{gateInDoubt, gateThatGivesUp, onceConsumer}
}

// isInSample selects the runs of a way that need the sender's id: one for a gate, and one for its neighbours.
func (table WaysBack[T]) isInSample(way Way[T], kind consumerKind, key KeyRule) bool {
	if kind == onceConsumer && key == PayloadKey {
		return way.Name == replayed || table.HasTopics && !way.IsPrivate
	}
	return kind == kindsFor(way.Letter)[0] && key == KindAndID
}

// The only message of a run.
const (
	sendersID    = "event-1"
	orderPayload = "order-1"
)

// A tableRun is one row of the table.
type tableRun[T Topic] struct {
	*testing.T
	table WaysBack[T]
	topic T
	way   Way[T]
	kind  consumerKind
	key   KeyRule

	first      *tableConsumer
	stopFirst  func()
	neighbours map[KeyRule]*tableConsumer
	// published counts the messages that the neighbours have got.
	published int64
}

// start runs the consumers, of which the first one fails. Its neighbours are gates if it is none, and the reverse.
func (r *tableRun[T]) start() {
	r.first = newTableConsumer(r.T, r.kind, r.way.Letter != BrokersLetter)
	r.first.isFailing.Store(true)
	r.stopFirst = r.first.consume(r.topic.Source(FirstConsumer, r.key))
	if !r.table.HasTopics {
		return
	}
	kind := onceConsumer
	if r.kind == onceConsumer {
		kind = gateInDoubt // which has no doubts, because it never fails
	}
	r.neighbours = map[KeyRule]*tableConsumer{}
	for i, key := range keyRules {
		r.neighbours[key] = newTableConsumer(r.T, kind, false)
		r.neighbours[key].consume(r.topic.Source(fmt.Sprint("neighbour", i), key))
	}
}

// makeLetter publishes the message, and waits until the first consumer has failed. Then it repairs that consumer.
func (r *tableRun[T]) makeLetter() {
	r.topic.Publish(sendersID, []byte(orderPayload))
	r.published++
	r.awaitNeighbours()
	if r.way.Letter == BrokersLetter {
		r.first.await("a failure", func() bool { return r.first.nacks.Load() > 0 })
		r.stopFirst()
	} else {
		r.first.await("the dead letter", func() bool { return r.first.rejections.Load() > 0 })
	}
	wantEffects := int64(0)
	if r.kind == gateInDoubt {
		wantEffects = 1
	}
	require.Equal(r, wantEffects, r.first.effects.Load(), "effects before the letter's return")
	r.first.repair(r.way.Name != replayed)
}

// sendBack does what the operator does, and waits until each consumer has finished with the result.
func (r *tableRun[T]) sendBack() {
	if r.way.Name == replayed {
		r.first.replay()
		r.first.await("the replay", r.first.isLetterHandled)
		require.Positive(r, r.first.effects.Load(), "the letter counts as handled without its effect")
		return
	}
	r.way.Send(r.topic)
	if r.way.Letter == BrokersLetter {
		r.first.consume(r.topic.Source(FirstConsumer, r.key))
	}
	if r.way.Reader != nil {
		r.first.consume(r.way.Reader(r.topic, r.key))
	}
	r.first.awaitAcks(1)
	require.Positive(r, r.first.effects.Load(), "the letter was acknowledged without its effect")
	if !r.way.IsPrivate {
		r.published++
		r.awaitNeighbours()
	}
}

// repeat lets the sender publish the message again. That shows whether the letter has come back with its old key, also
// if its first delivery had no effect.
func (r *tableRun[T]) repeat() {
	before := r.first.acks.Load()
	r.topic.Publish(sendersID, []byte(orderPayload))
	r.published++
	r.first.awaitAcks(before + 1)
	r.awaitNeighbours()
}

func (r *tableRun[T]) awaitNeighbours() {
	for _, neighbour := range r.neighbours {
		neighbour.awaitAcks(r.published)
	}
}

// checkBooks requires one effect of each consumer.
func (r *tableRun[T]) checkBooks() {
	assert.EqualValues(r, 1, r.first.effects.Load(), "effects of the first consumer")
	for key, neighbour := range r.neighbours {
		assert.EqualValues(r, 1, neighbour.effects.Load(), "effects of the neighbour with the %s", key)
	}
}
