package ack

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"time"

	"github.com/countersign/countersign/ack/internal/letters"
	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/deadletter"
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

// A replayedLetter is a dead letter in the place of a delivery. No broker waits for its answer.
type replayedLetter struct {
	message  Message
	envelope Envelope
}

func (l *replayedLetter) Message() Message   { return l.message }
func (l *replayedLetter) Envelope() Envelope { return l.envelope }

func (*replayedLetter) Ack(context.Context) (bool, error)                 { return true, nil }
func (*replayedLetter) Nack(context.Context, string, time.Duration) error { return nil }
func (*replayedLetter) Extend(context.Context) error                      { return nil }
func (*replayedLetter) Reject(context.Context, string) error              { return nil }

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
	err := runner.CallAside(ctx, callbackTimeout, func(context.Context) (err error) {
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
	} else if h.KindSum != 0 { // the letter has a default key, even if its source has got the option Key since
		m.KeyIsCustom = false
	}
	return m, ""
}

// findNewKey returns the key that the option Key of a source gives a letter's message, if the letter has stored another
// one. A delivery may have been handled under that key since the option was added. The result is "" if there is none.
func findNewKey(ctx context.Context, s ReplaySource, h deadletter.Head, c deadletter.Content) string {
	storedKey := c.Key
	if storedKey == "" { // the replay itself has the new key
		return ""
	}
	c.Key = ""
	m, problem := decodeLetter(ctx, s, h, c)
	if problem != "" || !m.KeyIsCustom || m.Key == storedKey {
		return ""
	}
	return m.Key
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
	d := newHeldDelivery(c.consumer, &replayedLetter{message: m}, m)
	d.isSpared = letter.IsSpared
	d.newKey = findNewKey(ctx, s, letter.Head, content)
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
		label := datasubject.Of(d.withLabel(ctx))
		return deadletter.Result{Failure: text, ErrorText: c.options.errorTextOf(tried.err, Contract{}), Label: label}, nil
	case tried.wasCancelled: // its error can be the handler's
		return deadletter.Result{}, context.Canceled
	}
	return deadletter.Result{}, tried.err
}

const refusedReplayLine = "ack: a replay was refused"

var obstacles = map[Refusal]deadletter.Obstacle{Conflict: deadletter.Conflict, RetentionGap: deadletter.RetentionGap, Malformed: deadletter.Malformed}
