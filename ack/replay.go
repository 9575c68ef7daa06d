package ack

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/letters"
	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/once"
)

// A ReplaySource is a [Source] whose dead letters in the store can be replayed. An operator marks a letter with the action Replay of
// package ops. [Once] or a [Gate] then has the source decode it, and handles the message without the broker. A consumer
// with any other source takes no marks, and the status says so if no other one does.
type ReplaySource interface {
	Source

	// DecodeLetter returns the message of a dead letter. The envelope is that of an [EnvelopeDelivery]. For any other delivery, it
	// has the message's Subject, OrderKey, Headers and Payload.
	//
	// Set Payload and Headers as Receive does. A replay with another Payload than at first is refused. Also set Kind, Subject,
	// OrderKey, IDIsPosition and the trace as far as the envelope has them, because old letters have not stored those.
	// Set KeyIsCustom and WasDeadLetter as Receive does, and also Key if the envelope has NeedsKey. All other fields
	// are ignored.
	//
	// It can be called concurrently with Receive, and before the first one. It must not need the broker. Wrap an error in [Safe] to
	// show its text to the operator.
	DecodeLetter(e Envelope) (Message, error)
}

// receivedOf returns what a letter keeps of the message that its handler got. content is that of the same delivery.
func receivedOf(d Delivery, content deadletter.Content) *deadletter.Received {
	m := d.Message()
	_, hasEnvelope := originalOf(d).(EnvelopeDelivery)
	return &deadletter.Received{
		Kind: []byte(m.Kind), Subject: []byte(m.Subject), OrderKey: []byte(m.OrderKey),
		Traceparent: []byte(m.Traceparent), Tracestate: []byte(m.Tracestate),
		Nanosecond: m.PublishedAt.Nanosecond(), IDIsPosition: m.IDIsPosition, OrderedBySource: m.OrderedBySource,
		HasEmptyBody: content.Body != nil && len(content.Body) == 0,
		HasAddedKind: !hasEnvelope && len(content.Headers) > len(m.Headers),
	}
}

// envelopeOfLetter returns the envelope as the source has given it.
func envelopeOfLetter(c deadletter.Content) Envelope {
	received := cmp.Or(c.Received, &deadletter.Received{})
	e := Envelope{Subject: c.Subject, RoutingKey: c.OrderKey, Body: c.Body}
	if len(e.Body) == 0 && !received.HasEmptyBody { // a tombstone of Kafka must stay one
		e.Body = nil
	}
	for _, h := range c.Headers {
		e.Headers = append(e.Headers, Header(h))
	}
	if received.HasAddedKind && len(e.Headers) > 0 {
		e.Headers = e.Headers[:len(e.Headers)-1]
	}
	return e
}

// decodeLetter returns the message of a letter as its handler got it at first, or else why there is none.
func decodeLetter(ctx context.Context, s ReplaySource, h deadletter.Head, c deadletter.Content) (m Message, problem string) {
	var decoded Message
	e := envelopeOfLetter(c)
	if c.Key == "" {
		e.NeedsKey, e.ID, e.PublishedAt = true, h.Delivery, publishedAt(h, c)
	}
	err := runner.CallAside(ctx, DefaultTimeout, func(context.Context) (err error) {
		decoded, err = s.DecodeLetter(e)
		return err
	})
	if err != nil {
		return m, "its source has failed to decode it: " + Contract{}.redact(err)
	}
	if sha256.Sum256(decoded.Payload) != h.PayloadSum { // it would be a conflict with the message that the broker may still have
		return m, "its source has decoded another payload than at first"
	}
	m = Message{
		ID: h.Delivery, Key: cmp.Or(c.Key, decoded.Key), SchemaVersion: h.SchemaVersion, PublishedAt: publishedAt(h, c), ReceiveCount: 1,
		Payload: bytes.Clone(decoded.Payload), Headers: decoded.Headers,
		Kind: decoded.Kind, Subject: decoded.Subject, OrderKey: cmp.Or(h.OrderKey, decoded.OrderKey), IDIsPosition: decoded.IDIsPosition,
		Traceparent: decoded.Traceparent, Tracestate: decoded.Tracestate,
		KeyIsCustom: decoded.KeyIsCustom, WasDeadLetter: decoded.WasDeadLetter,
	}
	if c.Received != nil {
		m.restore(*c.Received)
	}
	if e.NeedsKey { // it belongs to the new key
		m.IDIsPosition = decoded.IDIsPosition
	}
	return m, ""
}

// restore sets the fields that a letter has stored. The options of a source can have decided them, and can have changed since.
func (m *Message) restore(r deadletter.Received) {
	m.Kind = string(r.Kind)
	m.Subject = string(r.Subject)
	m.OrderKey = string(r.OrderKey)
	m.OrderedBySource = r.OrderedBySource
	m.IDIsPosition = r.IDIsPosition
	m.Traceparent = string(r.Traceparent)
	m.Tracestate = string(r.Tracestate)
}

// publishedAt returns the time of a letter's message, with its nanoseconds.
func publishedAt(h deadletter.Head, c deadletter.Content) time.Time {
	if c.Received == nil || h.PublishedAt.IsZero() {
		return h.PublishedAt
	}
	// The letter's row has microseconds. If they differ, it has those of a later publication.
	if rest := time.Duration(c.Received.Nanosecond - h.PublishedAt.Nanosecond()); rest > 0 && rest < time.Microsecond {
		return h.PublishedAt.Add(rest)
	}
	return h.PublishedAt
}

// replayMarked returns the task that handles the dead letters which an operator has marked.
func (c *onceConsumer[Answer, T]) replayMarked(s ReplaySource) receiver.SideTask {
	return func(receiving, handling context.Context, try func(handle func())) {
		_, isLedger := c.db.(Ledger)
		replayer := letters.Replayer{Store: c.letters, Handler: c.name, Logger: c.options.Logger, BeginsLate: !isLedger}
		replayer.Handle = func(ctx context.Context, r deadletter.Review, content deadletter.Content) (result deadletter.Result, err error) {
			try(func() {
				if err = receiving.Err(); err == nil { // else the stop has begun while it was waiting
					result, err = c.replay(ctx, s, r, content)
				}
			})
			return result, err
		}
		replayer.Run(receiving, handling)
	}
}

// replay makes one try with a dead letter. An error says that a stop or an outage has prevented a result.
func (c *onceConsumer[Answer, T]) replay(
	ctx context.Context, s ReplaySource, letter deadletter.Review, content deadletter.Content,
) (deadletter.Result, error) {
	m, problem := decodeLetter(ctx, s, letter.Head, content)
	if err := ctx.Err(); err != nil {
		return deadletter.Result{}, err
	}
	if problem != "" {
		c.logger(Message{Key: content.Key}).ErrorContext(ctx, refusedReplayLine, "reason", problem)
		return deadletter.Result{Undecoded: problem}, nil
	}
	limited, cancel := context.WithTimeout(ctx, c.options.MaxExtension) // a handler that hangs would hold up all other letters
	defer cancel()
	d := &heldDelivery{message: m, handledAs: m.Key, isSpared: letter.IsSpared}
	tried := c.tryTwice(limited, d)
	why, reason := refusalOf(tried.err)
	switch {
	case once.AckSafe(tried.err):
		c.logRefusal(ctx, d, "replayed", tried)
		return deadletter.Result{HandledAs: d.handledAs}, nil
	case why != "":
		c.logger(m).ErrorContext(ctx, refusedReplayLine, "reason", reason)
		return deadletter.Result{Obstacle: obstacles[why]}, nil
	case tried.isOwnFailure():
		text := Contract{}.redact(tried.err)
		c.logFailure(ctx, d, "kept as a dead letter", tried, text)
		label := datasubject.Of(withLabel(ctx, d))
		return deadletter.Result{Failure: text, ErrorText: c.options.errorTextOf(tried.err, Contract{}), Label: label}, nil
	case tried.wasCancelled: // its error can be the handler's
		return deadletter.Result{}, context.Canceled
	}
	return deadletter.Result{}, tried.err
}

const refusedReplayLine = "ack: a replay was refused"

var obstacles = map[Refusal]deadletter.Obstacle{Conflict: deadletter.Conflict, RetentionGap: deadletter.RetentionGap, Malformed: deadletter.Malformed}

// A gate replays a dead letter as a delivery without a broker, so the record decides what is safe. There are three
// differences:
//
//   - A replay never repeats an open call, not even under its idempotency key.
//   - It reopens a record that has used up its attempts. That happens after the admission, so a letter that is in
//     conflict with the record changes nothing, and neither does a request that the operator has withdrawn.
//   - It calls the handler at most once, and stores no letter. The end of its mark updates the one that it came from.

// A replayedDelivery is a dead letter on its way through a gate. It notes how the gate has answered it.
type replayedDelivery struct {
	message  Message
	envelope Envelope

	task           *task
	hasCalled      bool    // the handler
	isAcknowledged bool    // so the message is handled
	isBlameless    bool    // an outage, a stop or another worker has ended the try
	refusal        Refusal // of the admission
	reason         string  // of any other end
}

// replayOf returns the delivery of a task if it is a dead letter, or nil.
func replayOf(d Delivery) *replayedDelivery {
	if rekeyed, ok := d.(rekeyedDelivery); ok {
		return replayOf(rekeyed.Delivery)
	}
	r, _ := d.(*replayedDelivery)
	return r
}

func (d *replayedDelivery) Message() Message { return d.message }

func (d *replayedDelivery) Envelope() Envelope { return d.envelope }

func (d *replayedDelivery) Extend(context.Context) error { return nil }

func (d *replayedDelivery) Ack(context.Context) (bool, error) {
	d.isAcknowledged = true
	return true, nil
}

func (d *replayedDelivery) Nack(_ context.Context, reason string, _ time.Duration) error {
	d.reason = reason
	d.isBlameless = d.isBlameless || reason == receiver.ReasonOutage
	return nil
}

func (d *replayedDelivery) Reject(context.Context, string) error { return nil }

// needsReopening reports whether the try has found no attempts left, and an operator can grant new ones.
func (d *replayedDelivery) needsReopening() bool {
	return d.refusal == "" && !d.hasCalled && d.task.record.CanReopen()
}

// replayMarked returns the task that handles the dead letters which an operator has marked.
func (g *Gate) replayMarked(s ReplaySource, handle Handler) receiver.SideTask {
	return func(receiving, handling context.Context, try func(handle func())) {
		replayer := letters.Replayer{Store: g.letters, Handler: g.c.OperationScope, IsGate: true, Logger: g.o.Logger}
		replayer.Handle = func(ctx context.Context, r deadletter.Review, c deadletter.Content) (result deadletter.Result, err error) {
			try(func() {
				if err = receiving.Err(); err == nil { // else the stop has begun while it was waiting
					result, err = g.replay(ctx, s, r, c, handle)
				}
			})
			return result, err
		}
		replayer.Run(receiving, handling)
	}
}

// replay makes one try with a dead letter. An error says that the result is open, and the letter is tried again.
func (g *Gate) replay(
	ctx context.Context, s ReplaySource, letter deadletter.Review, content deadletter.Content, handle Handler,
) (deadletter.Result, error) {
	m, problem := decodeLetter(ctx, s, letter.Head, content)
	if err := ctx.Err(); err != nil {
		return deadletter.Result{}, err
	}
	if problem != "" {
		subject := countersign.NewSubject(countersign.DeliverySubject, letter.Key)
		g.o.Logger.ErrorContext(ctx, refusedReplayLine, "subject", subject, "reason", problem)
		return deadletter.Result{Undecoded: problem}, nil
	}
	d := &replayedDelivery{message: m, envelope: envelopeOfLetter(content)}
	keyed, err := g.withStoredKey(ctx, d)
	if err != nil {
		return deadletter.Result{}, err
	}
	g.handle(ctx, keyed, handle)
	// A mark that is taken again after a crash has had its reopening, and a later decision of an operator stands.
	if record := d.task.record; d.needsReopening() && !record.OperatorAt.After(letter.Mark.At) {
		reopening := Resolution{Record: record, Operator: letter.Mark.Operator, Reason: reasonOfReopening, Reopen: true}
		if _, err := Resolve(ctx, g.ledger, reopening); err != nil {
			return deadletter.Result{}, err
		}
		keyed = d.task.delivery
		*d = replayedDelivery{message: m, envelope: d.envelope}
		g.handle(ctx, keyed, handle)
	}
	result, err := d.result(ctx)
	if err != nil || result.Failure == "" || d.task.record.Key == "" || d.task.key == letter.Key || d.refusal != "" {
		return result, err
	}
	// The message has got its key only now. Its letter moves to its record, which decides about it from here on.
	result.HasMoved = true
	return result, d.task.keepLetter(result.Failure)
}

const reasonOfReopening = "its dead letter is replayed"

var errReplayPostponed = errors.New("the database is away, or another worker has the message")

// result returns how a try has ended.
func (d *replayedDelivery) result(ctx context.Context) (deadletter.Result, error) {
	t := d.task
	reason := d.reason
	switch {
	case d.isAcknowledged:
		return deadletter.Result{HandledAs: t.message.Key}, nil
	case d.refusal == Malformed:
	case d.refusal != "":
		return deadletter.Result{Obstacle: obstacles[d.refusal]}, nil
	case t.record.State == TerminalFailure:
		reason = t.record.Reason
	case ctx.Err() != nil:
		return deadletter.Result{}, ctx.Err()
	case d.isBlameless, reason == "":
		return deadletter.Result{}, errReplayPostponed
	case d.hasCalled && t.record.Denied:
		reason = t.record.Reason
	}
	failure := repeat.ErrorText(cmp.Or(reason, "it was given up"), MaxReasonBytes)
	return deadletter.Result{Failure: failure, ErrorText: t.errorText, Label: datasubject.Of(t.stopped)}, nil
}
