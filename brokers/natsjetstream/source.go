package natsjetstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// SourceOptions are the options of [Source]. The zero value is useful.
type SourceOptions struct {
	// Key returns what identifies the message for its sender. Nil takes the header Nats-Msg-Id, or, without it, the
	// message's position in the stream: see [ack.Message].IDIsPosition.
	//
	// If Key returns "", the message becomes a dead letter, whose replay calls Key again. With DropRejected, it stays
	// at the broker instead, and the consumer ends with a [*countersign.MalformedError]. In that replay, the message's
	// Metadata has only its stream, its sequence in the stream and its timestamp.
	Key func(msg jetstream.Msg) string
	// OrderKey returns the [ack.Message].OrderKey of a message, or "" if it needs no order. Nil takes the key or the owner with
	// which a relay has published it. Set [jetstream.Msg.Subject] to handle the messages of each subject in order.
	OrderKey func(msg jetstream.Msg) string

	// JetStream is what [jetstream.New] returns. With it, the source reads its stream's MaxAge, to which a consumer
	// gives no access. It is optional.
	JetStream jetstream.JetStream

	// DropRejected keeps the bodies of messages out of the consumer's store, so a rejected message is lost. Without it,
	// the store keeps such a message as a dead letter.
	DropRejected bool
}

// Source returns the messages of a consumer, for [ack.Gate.Run] and [ack.Once]. The server confirms each acknowledgment.
// A message that is given back comes again after the delay. A rejected one never does; the server publishes an advisory about it.
//
//   - The consumer's AckPolicy must be AckExplicitPolicy, or AckAllPolicy with a MaxAckPending of 1. Otherwise Receive takes no
//     message, and returns a [*countersign.MalformedError]. If MaxAckPending is raised later, the source reports that,
//     and takes no messages until it is corrected.
//   - Its AckWait should be at least as long as the contract's lease, which is 30 seconds by default.
//   - Leave its MaxDeliver unlimited: a crash during the last delivery leaves the message unhandled. See [ack.LimitedSource].
//   - The messages of an order key are handled one at a time. To keep their order across processes and crashes too, set MaxAckPending to 1.
//   - A message that still fails shortly before the end of its Nats-TTL is rejected. So is one near the stream's
//     MaxAge, if [SourceOptions].JetStream is set. Otherwise the store keeps the body for as long as the message is
//     failing.
//   - In a loop of your own, Reject fails and gives the message back, unless [SourceOptions].DropRejected is set.
//
// It fetches as many messages at once as can be handled. Without a MaxDeliver, it also fetches ahead for fast handlers, at most as many again.
//
// If the connection is closed, or the consumer or its stream is deleted, the error of Receive matches [countersign.ErrClosed].
func Source(c jetstream.Consumer, o SourceOptions) ack.Source {
	if c == nil {
		return nil
	}
	s := &source{consumer: c, o: o, buffer: newBuffer()}
	s.retention.Store(&retention{})
	return s
}

type source struct {
	consumer jetstream.Consumer
	o        SourceOptions
	buffer   *buffer
	silence  silenceWatch

	retention   atomic.Pointer[retention]
	refreshedAt atomic.Pointer[time.Time] // when the server was last asked about the consumer
	deletions   atomic.Uint64             // how often the consumer was found deleted
	hasStarted  atomic.Bool               // the consumer's configuration was accepted before
	hasUnsent   atomic.Bool               // an answer may still be in the client's buffer
}

var (
	_ ack.LimitedSource  = (*source)(nil)
	_ ack.BufferedSource = (*source)(nil)
)

const module = "natsjetstream"

func (s *source) DeliveryLimit() int { return max(s.config().MaxDeliver, 0) }

// config returns the consumer's configuration as of the latest refresh.
func (s *source) config() jetstream.ConsumerConfig {
	if info := s.consumer.CachedInfo(); info != nil {
		return info.Config
	}
	return jetstream.ConsumerConfig{}
}

func (*source) Confirms() bool { return true }

// fetchWait is how long one request to the server waits for messages. It is never cancelled, because a message on its way would
// use up a delivery. So Receive can return a message up to a second after its context has ended. The gate handles that message, too.
const fetchWait = time.Second

// refreshEvery is how long a change of the consumer's configuration can go unnoticed.
const refreshEvery = 10 * time.Second

func (s *source) Receive(ctx context.Context) (ack.Delivery, error) {
	for ctx.Err() == nil {
		s.fetch(ctx)
		next, err := s.buffer.take()
		if next.msg != nil {
			return s.delivery(next)
		}
		if err == nil { // the stream is idle, or the client is reconnecting
			continue
		}
		s.refreshedAt.Store(nil)
		if errors.Is(err, countersign.ErrClosed) || errors.Is(err, countersign.ErrRefused) {
			return nil, err
		}
		// "No responders" can mean a deleted consumer or the election of a leader.
		return nil, cmp.Or(s.refresh(ctx), err)
	}
	return nil, ctx.Err()
}

// fetch asks the server for messages if the buffer runs low. Failures go to the buffer, behind the messages that came before.
func (s *source) fetch(ctx context.Context) {
	// A message that waits here during an outage would use up a delivery, or even its last one.
	count := s.buffer.beginFetch(ack.Capacity(ctx), s.DeliveryLimit() == 0)
	if count == 0 {
		return
	}
	if err := cmp.Or(s.refresh(ctx), s.checkConfig()); err != nil {
		s.buffer.endFetch(err)
		return
	}
	s.readRetention(ctx)
	if most := s.config().MaxRequestBatch; most > 0 {
		count = min(count, most)
	}
	wait := min(fetchWait, cmp.Or(s.config().MaxRequestExpires, fetchWait))
	batch, err := s.consumer.Fetch(count, jetstream.FetchMaxWait(wait))
	if err != nil {
		s.buffer.endFetch(cmp.Or(s.noteEnd(err), err))
		return
	}
	go func() {
		for msg := range batch.Messages() {
			s.buffer.add(arrival{msg: msg, at: time.Now(), deletions: s.deletions.Load()})
		}
		err := batch.Error()
		s.buffer.endFetch(cmp.Or(s.noteEnd(err), err))
	}()
}

func (s *source) StopFetching(context.Context) ([]ack.Delivery, error) {
	var fetched []ack.Delivery
	var failures []error
	for _, a := range s.buffer.takeAll() {
		d, err := s.delivery(a)
		if err != nil {
			failures = append(failures, err)
			continue
		}
		fetched = append(fetched, d)
	}
	return fetched, errors.Join(failures...)
}

// Flush makes a round trip, because a consumer gives no access to its connection. The result doesn't matter: see refresh.
func (s *source) Flush(ctx context.Context) error {
	if s.hasUnsent.Swap(false) {
		s.refreshedAt.Store(nil)
		_ = s.refresh(ctx)
	}
	return nil
}

// refresh asks the server about the consumer if that is due. It returns an error only if no more messages can come: a client may
// be allowed to fetch, but not to ask.
func (s *source) refresh(ctx context.Context) error {
	if at := s.refreshedAt.Load(); at != nil && time.Since(*at) < refreshEvery {
		return nil
	}
	asking, cancel := context.WithTimeout(ctx, fetchWait)
	defer cancel()
	_, err := s.consumer.Info(asking)
	s.silence.note(ctx, err)
	s.refreshedAt.Store(new(time.Now()))
	return s.noteEnd(err)
}

// noteEnd returns an error that matches [countersign.ErrClosed] if err says that no more messages can come, and nil otherwise.
func (s *source) noteEnd(err error) error {
	switch {
	case errors.Is(err, jetstream.ErrConsumerDeleted), errors.Is(err, jetstream.ErrConsumerNotFound), errors.Is(err, jetstream.ErrStreamNotFound):
		s.deletions.Add(1)
		return broker.Closed(module, err)
	case errors.Is(err, nats.ErrConnectionClosed), errors.Is(err, nats.ErrConnectionDraining):
		return broker.Closed(module, err)
	}
	return nil
}

// checkConfig refuses an unsafe consumer at the start. If the consumer becomes unsafe later, the source only pauses.
func (s *source) checkConfig() error {
	refusal := checkAckPolicy(s.config())
	switch {
	case refusal == nil:
		s.hasStarted.Store(true)
	case s.hasStarted.Load():
		return broker.Paused(refusal)
	}
	return refusal
}

// checkAckPolicy refuses a consumer that can forget a message without an acknowledgment of that very message.
func checkAckPolicy(c jetstream.ConsumerConfig) error {
	if c.AckPolicy == jetstream.AckExplicitPolicy || c.AckPolicy == jetstream.AckAllPolicy && c.MaxAckPending == 1 {
		return nil
	}
	return &countersign.MalformedError{
		Field:  "consumer's AckPolicy",
		Reason: fmt.Sprintf("is %s, which loses messages whose handler fails: use jetstream.AckExplicitPolicy", c.AckPolicy),
	}
}

// An arrival is a message that the server has sent.
type arrival struct {
	msg       jetstream.Msg
	at        time.Time
	deletions uint64 // of the source, at that time
}

// A buffer has the results of one request at a time.
type buffer struct {
	mu         sync.Mutex
	arrivals   []arrival
	isFetching bool
	ended      uint64    // counts the requests, so that a caller waits for one and not also for those of other callers
	failure    error     // of the latest request, until somebody takes it
	changed    sync.Cond // uses mu

	largest    int  // bytes of the largest message of the latest request that has brought any
	isNewFetch bool // the open request has brought no message yet

	peak        int // the greatest capacity of a caller
	windowBegan time.Time
	takenNow    int // in this window
	takenBefore int // in the window before it
}

func newBuffer() *buffer {
	b := &buffer{largest: maxFetchBytes / ack.DefaultConcurrency}
	b.changed.L = &b.mu
	return b
}

// aheadWindow is for how long a source fetches ahead, at the recent pace of its handlers. So slow handlers keep no message
// from other consumers.
const aheadWindow = 100 * time.Millisecond

// maxFetchBytes is about the most that one request asks for. The server sends it at once, and by default disconnects a
// client for which more than 64 MiB wait. The client can't limit a request by both count and bytes, so the size of the
// latest messages limits the count. The first request asks for at most [ack.DefaultConcurrency] messages.
const maxFetchBytes = 32 << 20

// beginFetch returns how many messages to ask for, or 0. After any other result, the caller must call endFetch.
func (b *buffer) beginFetch(capacity int, canFetchAhead bool) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.peak = max(b.peak, capacity)
	wanted := capacity
	if canFetchAhead {
		b.moveWindow()
		wanted += min(max(b.takenNow, b.takenBefore), b.peak-1)
	}
	if b.isFetching || b.failure != nil || len(b.arrivals) > wanted/2 {
		return 0
	}
	b.isFetching = true
	b.isNewFetch = true
	return min(wanted-len(b.arrivals), max(maxFetchBytes/b.largest, 1))
}

func (b *buffer) moveWindow() {
	age := time.Since(b.windowBegan)
	if age < aheadWindow {
		return
	}
	b.takenBefore = b.takenNow
	if age > 2*aheadWindow {
		b.takenBefore = 0
	}
	b.takenNow = 0
	b.windowBegan = time.Now()
}

func (b *buffer) add(a arrival) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isNewFetch {
		b.largest, b.isNewFetch = 1, false
	}
	b.largest = max(b.largest, len(a.msg.Data()))
	b.arrivals = append(b.arrivals, a)
	b.changed.Broadcast()
}

func (b *buffer) endFetch(failure error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isFetching = false
	b.ended++
	b.failure = failure
	b.changed.Broadcast()
}

// take returns the next message. It waits while a request is open. If that ends without one, take returns its failure, which can be nil.
func (b *buffer) take() (a arrival, failure error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for ended := b.ended; len(b.arrivals) == 0 && b.isFetching && b.ended == ended; {
		b.changed.Wait()
	}
	if len(b.arrivals) == 0 {
		failure = b.failure
		b.failure = nil
		return arrival{}, failure
	}
	a = b.arrivals[0]
	b.arrivals[0] = arrival{}
	b.arrivals = b.arrivals[1:]
	b.takenNow++
	return a, nil
}

// takeAll waits for the end of an open request, and empties the buffer.
func (b *buffer) takeAll() []arrival {
	b.mu.Lock()
	defer b.mu.Unlock()
	for ended := b.ended; b.isFetching && b.ended == ended; {
		b.changed.Wait()
	}
	all := b.arrivals
	b.arrivals = nil
	b.failure = nil
	b.peak = 0
	return all
}

// A retention says which messages a stream deletes by itself.
type retention struct {
	maxAge time.Duration // 0 if the stream has no MaxAge, or if that is unknown
	readAt time.Time
}

// rereadRetention is how long a change of the stream's MaxAge can go unnoticed.
const rereadRetention = time.Minute

// readRetention asks the server if that is due. After a failure the former value stays: a client may be allowed to fetch, but not to ask.
func (s *source) readRetention(ctx context.Context) {
	info := s.consumer.CachedInfo()
	known := *s.retention.Load()
	if s.o.JetStream == nil || info == nil || time.Since(known.readAt) < rereadRetention {
		return
	}
	asking, cancel := context.WithTimeout(ctx, fetchWait)
	defer cancel()
	if stream, err := s.o.JetStream.Stream(asking, info.Stream); err == nil {
		known.maxAge = stream.CachedInfo().Config.MaxAge
	}
	known.readAt = time.Now()
	s.retention.Store(&known)
}

// expiry returns when the server deletes a message for its age, or the zero time.
func (s *source) expiry(msg jetstream.Msg, published time.Time) time.Time {
	age := s.retention.Load().maxAge
	text := msg.Headers().Get(jetstream.MsgTTLHeader)
	if text == "never" {
		return time.Time{}
	}
	if own := parseTTL(text); own > 0 && (age == 0 || own < age) {
		age = own
	}
	return broker.Expiry(published, age)
}

// parseTTL takes seconds or a duration, as the server does. It returns 0 for anything else.
func parseTTL(text string) time.Duration {
	if text == "" {
		return 0
	}
	if seconds, err := strconv.ParseInt(text, 10, 32); err == nil {
		return time.Duration(seconds) * time.Second
	}
	ttl, _ := time.ParseDuration(text)
	return ttl
}

// timeoutsBeforeWarning is how many refreshes in a row must go unanswered. They take over 20 seconds, which is longer
// than the election of a leader.
const timeoutsBeforeWarning = 3

// A silenceWatch warns while the server doesn't answer. A fetch from a frozen server ends without an error, so the
// outage would look like an empty stream. The watch only reads the results of refreshes, and sends no request itself.
type silenceWatch struct {
	hasAnswered atomic.Bool  // a server also ignores a client that may fetch but not ask, and that is no outage
	timeouts    atomic.Int64 // since the latest answer
}

// note takes the result of one refresh.
func (w *silenceWatch) note(ctx context.Context, err error) {
	if err == nil {
		w.hasAnswered.Store(true)
		w.timeouts.Store(0)
		return
	}
	isTimeout := errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil
	if !isTimeout || !w.hasAnswered.Load() {
		return
	}
	if w.timeouts.Add(1) >= timeoutsBeforeWarning {
		slog.WarnContext(ctx, module+": the server does not answer: check it, and in a cluster connect with nats.PingInterval(5*time.Second), so that the client soon tries another node")
	}
}
