package brokertest

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/relay"
)

// A Harness connects the suite to a broker.
type Harness struct {
	// New returns an empty queue. Each case has its own.
	New func(t *testing.T) Queue
	// NewWithLease takes the place of New if it is set. Its queue must have the given lease.
	NewWithLease func(t *testing.T, lease time.Duration) Queue

	// Lease is how long the broker waits for an acknowledgment before it delivers a message again. Set 0 if it waits for ever:
	// then the cases about redelivery after a timeout don't run.
	//
	// On a busy machine, a short lease can end by accident. If that would explain a failure, the case logs it, and runs
	// once more with a new queue. With NewWithLease, the lease is then five seconds longer.
	Lease time.Duration

	// Idle is how long a source waits on an empty queue before it must still work. Make it longer than the client's polls and
	// heartbeats. 0 is 1.5 seconds.
	Idle time.Duration

	// OrdersKeys says that a consumer handles what Queue.Publisher sends with one key in the order of its delivery. The source sets
	// [ack.Message].OrderKey, or keeps the order itself.
	OrdersKeys bool

	// DescribesMessages says that the source sets [ack.Message].Kind, Subject, Headers and OrderKey. Without it, the cases about
	// them are skipped, unless the source shows that it does: by Queue.PublishWithHeaders, or by the header Countersign-Kind.
	DescribesMessages bool

	Unordered bool // the broker delivers in any order
	Parallel  bool // the queues are independent, also of each other's Restart, so cases can run at the same time

	// Broker and Client are only logged: the results are valid for these versions.
	Broker string // its version, mode and region
	Client string // the version of its client
}

// A Queue is a queue, a topic or a stream.
type Queue struct {
	// Publish sends a message. Its key must be the [ack.Message].Key of every delivery.
	Publish func(ctx context.Context, key string, payload []byte) error
	// Source returns another consumer. All of them share the messages. Its Reject must work without a store, so let it
	// drop rejected messages unless the queue has a dead-letter policy.
	Source func() ack.Source

	// The other functions are optional. A case that needs a missing one is skipped, and says so.

	// PublishWithoutKey sends a message as a sender does who sets no key and no headers. The source must make a key up, or
	// end with a [*countersign.MalformedError]. For an empty or binary payload that the broker can't carry, return
	// [errors.ErrUnsupported].
	PublishWithoutKey func(ctx context.Context, payload []byte) error
	// PublishWithVersion is like Publish, and sets the [ack.Message].SchemaVersion.
	PublishWithVersion func(ctx context.Context, key string, payload []byte, version uint32) error
	// PublishWithHeaders is like Publish, and sets these headers, as a sender does who knows nothing of this library.
	PublishWithHeaders func(ctx context.Context, key string, payload []byte, headers map[string]string) error
	// Subject is the [ack.Message].Subject of the queue's messages. If it is empty, any is accepted.
	Subject string
	// Recreate deletes the queue, and creates an empty one of the same name for later sources and publications.
	Recreate func(ctx context.Context) error
	// LimitDeliveries makes the broker deliver each message at most limit times to later sources.
	LimitDeliveries func(ctx context.Context, limit int) error
	// Close cuts all sources and publishers off for good, for example by closing their connection.
	Close func(ctx context.Context) error
	// Backlog returns how many messages the broker has that are not acknowledged, delivered or not. It may lag behind.
	Backlog func(ctx context.Context) (int, error)
	// Restart stops the broker or cuts all connections to it, calls whileDown, and brings it back with its messages.
	Restart func(ctx context.Context, whileDown func()) error

	// DeadLetters returns a consumer of the destination to which the queue's dead-letter policy sends what is rejected.
	// A case calls it before it publishes or receives, so it can give the queue that policy.
	DeadLetters func() ack.Source
	// SourceWithoutDeadLetters is like Source, but has no such destination, and was not told to drop rejected messages.
	SourceWithoutDeadLetters func() ack.Source
	// BreakDeadLetters makes the destination of DeadLetters refuse messages, for example by deleting it.
	BreakDeadLetters func(ctx context.Context) error

	// Publisher returns a publisher that sends effects of any kind to this queue.
	Publisher func() relay.Publisher
	// UnroutedPublisher returns a publisher whose destination does not exist, or leads to no queue.
	UnroutedPublisher func() relay.Publisher
	// MaxBytes is the broker's size limit for a message of Publisher, or 0 to skip its case. Make it small if you can.
	MaxBytes int
}

// A testCase runs on a queue of its own.
type testCase struct {
	name       string
	needsLease bool
	run        func(q *queue)
}

var cases = []testCase{
	{"messages_come_in_their_order", false, keepOrder},
	{"what_is_given_back_comes_again", false, giveBack},
	{"what_is_acknowledged_does_not_come_again", false, acknowledge},
	{"what_is_rejected_does_not_come_again", false, reject},
	{"receiving_ends_with_its_context", false, stopReceiving},
	{"gate_stops_with_work_in_flight", false, stopGate},
	{"unanswered_message_comes_again", true, loseAnswer},
	{"late_acknowledgment_harms_nobody", true, answerLate},
	{"extended_message_stays", true, extend},
	{"acknowledgment_covers_only_its_message", true, acknowledgeOutOfOrder},
	{"idle_queue_is_no_error", false, stayIdle},
	{"closed_source_ends_its_consumer", false, closeSource},
	{"message_without_key_is_not_dropped", false, omitKey},
	{"messages_of_a_recreated_queue_are_new", false, recreateQueue},
	{"schema_version_is_kept", false, keepSchemaVersion},
	{"last_delivery_is_marked", false, markLastDelivery},
	{"foreign_payloads_stay_as_they_are", false, receiveOddPayloads},

	{"consumer_outlasts_a_restart", false, restartBroker},
	{"consumer_notices_a_recreated_queue", false, recreateUnderConsumer},
	{"consumer_notices_a_closed_client", false, closeUnderConsumer},
	{"outage_of_the_database_loses_nothing", false, loseDatabase},
	{"slow_handler_keeps_its_message", true, handleSlowly},
	{"stop_leaves_prefetched_messages_to_others", false, stopWithPrefetched},
	{"stop_leaves_unanswered_messages_to_others", false, stopWithUnanswered},
	{"batches_handle_each_message_once", false, handleInBatches},

	{"rejected_message_is_recorded_and_kept", false, keepDeadLetter},
	{"rejected_foreign_message_is_kept", false, keepForeignDeadLetter},
	{"message_stays_without_its_dead_letter", false, breakDeadLetters},
	{"rejected_message_is_kept_in_the_store", false, keepLetterInStore},
	{"replayed_letter_is_the_same_message", false, replayLetters},

	{"messages_of_a_key_keep_their_order_through_a_failure", false, keepKeyOrder},
	{"failing_message_uses_no_delivery_of_its_neighbour", false, spareNeighbour},

	{"sent_message_keeps_its_kind_and_key", false, keepKindAndKey},
	{"dead_letter_keeps_its_kind_and_key", false, keepKindOfDeadLetter},
	{"foreign_message_shows_its_subject_and_headers", false, showForeignHeaders},

	{"published_bytes_stay_bytes", false, publishOddPayloads},
	{"sent_messages_arrive_with_any_key", false, sendMessages},
	{"publications_of_an_owner_keep_their_order", false, publishInOrder},
	{"publication_above_the_size_limit_is_parked", false, publishTooMuch},
	{"publication_without_a_destination_is_retried", false, publishUnrouted},
	{"publication_with_a_closed_client_is_retried", false, publishAfterClose},
	{"publisher_outlasts_a_restart", false, publishDuringRestart},
}

// parallelCases is how many cases run at the same time. They wait much and compute little, so it ignores the number of CPUs.
const parallelCases = 8

// Run runs all cases as subtests.
func Run(t *testing.T, h Harness) {
	t.Helper()
	t.Logf("broker: %s; client: %s; lease: %v; evidence store: memory; effect: %s", h.Broker, h.Client, h.Lease, ack.ExternalWithoutLookup)
	began := time.Now()
	places := make(chan struct{}, parallelCases)
	var running sync.WaitGroup
	for _, c := range cases {
		run := func() { t.Run(c.name, func(t *testing.T) { runCase(t, h, c) }) }
		switch {
		case c.needsLease && h.Lease == 0:
			t.Logf("not run, because the broker has no lease: %s", c.name)
		case h.Parallel:
			places <- struct{}{}
			running.Go(func() {
				defer func() { <-places }()
				run()
			})
		default:
			run()
		}
	}
	running.Wait()
	t.Logf("watched for %v", time.Since(began))
}

// If the test or the broker pauses for longer than the lease, a correct source delivers a message again. Most answers have no
// confirmation, so a case can't tell that from a broken source. It runs once more, with a longer lease.

// extraLease is what the second attempt adds to the lease. Cases wait for several leases, which must stay within receiveTimeout.
const extraLease = 5 * time.Second

// A lapse is a failure that the end of a lease would explain. It ends the first attempt as a panic, because package testing can
// only end a test that fails or is skipped.
type lapse string

// runCase runs each attempt as a subtest, so that its queue is cleaned up before the next one is created.
func runCase(t *testing.T, h Harness, c testCase) {
	t.Helper()
	if h.Lease == 0 {
		c.run(newQueue(t, h))
		return
	}
	var failure lapse
	isSkipped := runSubtest(t, "attempt_1", func(t *testing.T) { failure = firstAttempt(newQueue(t, h), c) })
	if isSkipped {
		t.Skip("its attempt was skipped")
	}
	if failure == "" {
		return
	}
	t.Logf("trying again, because a pause may have outlasted the lease of %v: %s", h.Lease, failure)
	if h.NewWithLease != nil {
		h.Lease += extraLease
	}
	if runSubtest(t, "attempt_2", func(t *testing.T) { c.run(newQueue(t, h)) }) {
		t.Fatal("the first attempt has failed, and the second was skipped")
	}
}

func runSubtest(t *testing.T, name string, test func(*testing.T)) (isSkipped bool) {
	t.Run(name, func(t *testing.T) {
		defer func() { isSkipped = t.Skipped() }()
		test(t)
	})
	return isSkipped
}

func firstAttempt(q *queue, c testCase) (failure lapse) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case lapse:
			failure = p
		default:
			panic(p)
		}
	}()
	q.canRepeat = true
	c.run(q)
	return ""
}

// canLeaseHaveEnded reports whether the case has run for long enough to lose a delivery.
func (q *queue) canLeaseHaveEnded() bool { return time.Since(q.began) >= q.Lease }

// failOrRepeat ends the attempt after a failure that the end of a lease would explain. Call it in the case's goroutine.
func (q *queue) failOrRepeat(format string, args ...any) {
	q.Helper()
	failure := fmt.Sprintf(format, args...)
	if !q.canRepeat || !q.canLeaseHaveEnded() {
		q.Fatal(failure)
	}
	panic(lapse(failure))
}
