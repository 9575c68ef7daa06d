package brokerrun

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/ops"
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
)

var keyRules = []KeyRule{DefaultKey, KindAndID, PayloadKey}

// A Letter says who makes a dead letter.
type Letter string

// The letters of the table.
const (
	OurLetter     Letter = "our letter"      // a source copies the message to SourceOptions.DeadLetter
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
	// LetterSource returns a source without Key that reads the dead-letter destination.
	LetterSource() ack.Source
	// PublishStored publishes a dead letter of the database again, as the manual says.
	PublishStored(letter ops.DeadLetter)
}

// A Way is a documented way to send a dead letter back.
type Way[T Topic] struct {
	Name   string
	Letter Letter
	// Send takes the only dead letter and sends it back. For a [BrokersLetter], the first consumer is stopped, and Send
	// first lets the broker make the letter.
	Send func(topic T)
	// IsPrivate says that the other consumers of the topic don't get the message.
	IsPrivate bool
}

// The names of the ways that all brokers have. [RunWaysBack] adds them.
const (
	ReadInPlace    = "read where it is"
	Replayed       = "replay"
	PublishedAgain = "published again"
)

// An Exception names the combinations in which a consumer has its effect twice, and no source can prevent that.
type Exception struct {
	Way  string
	Keys []KeyRule // of the first consumer
	// Neighbour is the rule of the second consumer that repeats its effect. If it is empty, the first consumer does.
	Neighbour KeyRule

	Reason  string
	Warning string // the sentence of docs/run/dead-letters.md that warns of it
}

// WarnsOfNeighbours is the manual's warning for a letter that is published to a shared topic without its sender's id.
const WarnsOfNeighbours = "If you skip this step, another consumer handles the message again if its `Key` reads the id " +
	"and is not the `Key` of the consumer that rejected the message."

// WarnsOfDefaultNeighbours is the manual's second warning for such a letter, on Pub/Sub and Watermill.
const WarnsOfDefaultNeighbours = "On Pub/Sub and Watermill, so does a consumer without a `Key`, if the rejecting consumer has one."

// WaysBack is one broker's part of the table.
type WaysBack[T Topic] struct {
	New        func(t *testing.T, letter Letter) T
	Ways       []Way[T]
	Exceptions []Exception

	HasTopics       bool // several consumers can get one message
	StoredIsPrivate bool // PublishStored reaches only the first consumer
}

// RunWaysBack checks that a dead letter that comes back is the same message. It combines each way back with each kind
// of consumer and each [KeyRule]. If the broker has topics, a second consumer for each rule reads the same one.
//
// In each run, the first consumer fails, its message becomes a dead letter, and an operator sends that back. Then the
// sender repeats the message too. Each consumer must have had its effect once, by books that the library doesn't see.
// In a listed exception it must have had it twice, so the list can't outlive its reasons.
//
// Only make thorough runs the whole table. Otherwise each way runs once or twice.
func RunWaysBack[T Topic](t *testing.T, table WaysBack[T]) {
	requireWarnings(t, table.Exceptions)
	ways := append(slices.Clone(table.Ways),
		Way[T]{Name: ReadInPlace, Letter: OurLetter, IsPrivate: true},
		Way[T]{Name: Replayed, Letter: StoredLetter, IsPrivate: true},
		Way[T]{Name: PublishedAgain, Letter: StoredLetter, IsPrivate: table.StoredIsPrivate},
	)
	var size tableSize
	t.Cleanup(func() {
		t.Logf("%d runs with %d combinations, of which %d are exceptions", size.runs.Load(), size.combinations.Load(), size.exceptions.Load())
	})
	for _, way := range ways {
		for _, kind := range kindsFor(way.Name, way.Letter) {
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
					r.checkBooks(&size)
				})
			}
		}
	}
}

// A tableSize counts what has run. A combination is a run with one of its neighbours, or a run without any.
type tableSize struct{ runs, combinations, exceptions atomic.Int64 }

// kindsFor returns the kinds of consumers whose letters can take a way.
func kindsFor(way string, letter Letter) []consumerKind {
	switch {
	case way == Replayed: // operators can't replay the letters of a gate
		return []consumerKind{onceConsumer}
	case letter == BrokersLetter: // a gate that gives a message up makes the letter itself
		return []consumerKind{gateInDoubt, onceConsumer}
	}
	return []consumerKind{gateInDoubt, gateThatGivesUp, onceConsumer}
}

// isInSample selects the runs of a way that need the sender's id: one for a gate, and one for its neighbours.
func (table WaysBack[T]) isInSample(way Way[T], kind consumerKind, key KeyRule) bool {
	if kind == onceConsumer && key == PayloadKey {
		return way.Name == Replayed || table.HasTopics && !way.IsPrivate
	}
	return kind == gateInDoubt && key == KindAndID
}

// requireWarnings checks that the manual has the warning of each exception. Tests run in the folder of a broker.
func requireWarnings(t *testing.T, exceptions []Exception) {
	manual, err := os.ReadFile("../../docs/run/dead-letters.md")
	require.NoError(t, err)
	for _, e := range exceptions {
		require.NotEmpty(t, e.Reason)
		require.NotEmpty(t, e.Warning)
		require.True(t, strings.Contains(string(manual), e.Warning), "the manual lacks the warning %q", e.Warning)
	}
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
	r.first.repair()
}

// sendBack does what the operator does, and waits until each consumer has finished with the result.
func (r *tableRun[T]) sendBack() {
	switch r.way.Name {
	case Replayed:
		r.first.replay()
		r.first.await("the replay", func() bool { return r.first.effects.Load() > 0 })
		return
	case ReadInPlace:
		r.first.consume(r.topic.LetterSource())
	case PublishedAgain:
		r.topic.PublishStored(r.first.storedLetter())
	default:
		r.way.Send(r.topic)
	}
	if r.way.Letter == BrokersLetter {
		r.first.consume(r.topic.Source(FirstConsumer, r.key))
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

// checkBooks compares each consumer's effects with the table.
func (r *tableRun[T]) checkBooks(size *tableSize) {
	size.runs.Add(1)
	isFirstExcepted := r.checkEffects(r.first, "")
	count := func(isException bool) {
		size.combinations.Add(1)
		if isException {
			size.exceptions.Add(1)
		}
	}
	if len(r.neighbours) == 0 {
		count(isFirstExcepted)
	}
	for key, neighbour := range r.neighbours {
		isExcepted := r.checkEffects(neighbour, key)
		count(isFirstExcepted || isExcepted)
	}
}

// checkEffects checks one consumer, and reports whether it is an exception. neighbour is empty for the first consumer.
func (r *tableRun[T]) checkEffects(c *tableConsumer, neighbour KeyRule) (isException bool) {
	who := "the first consumer"
	if neighbour != "" {
		who = "the neighbour with the " + string(neighbour)
	}
	for _, e := range r.table.Exceptions {
		if e.Way == r.way.Name && slices.Contains(e.Keys, r.key) && e.Neighbour == neighbour {
			assert.EqualValues(r, 2, c.effects.Load(), "effects of %s, which is an exception because %s", who, e.Reason)
			return true
		}
	}
	assert.EqualValues(r, 1, c.effects.Load(), "effects of %s", who)
	return false
}
