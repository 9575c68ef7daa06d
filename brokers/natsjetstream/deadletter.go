package natsjetstream

import (
	"context"
	"fmt"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// A dead letter has the data and the headers of its message, except those that begin with "Nats-", and these. If that makes it too
// large, it has only the data and, if there is room, its kind and its order key.
const (
	HeaderID       = "Countersign-Id" // the key that its message had; a source takes it as the key again
	HeaderReason   = "Countersign-Reason"
	HeaderSubject  = "Countersign-Subject"
	HeaderSenderID = "Countersign-Sender-Id" // the Nats-Msg-Id that its message had, if that was not the key
)

// letterIDPrefix begins the Nats-Msg-Id of a dead letter.
const letterIDPrefix = "dead-letter/"

const deadLetterOption = module + ".SourceOptions.DeadLetter"

var errOwnDeadLetter = &countersign.MalformedError{Field: deadLetterOption, Reason: "is a subject of the consumer, so a rejected message would come again for ever: choose a subject outside the consumer's FilterSubjects"}

func (s *source) checkDeadLetter() error {
	if s.o.DeadLetter != "" && !isSubject(s.o.DeadLetter) {
		return &countersign.MalformedError{Field: deadLetterOption, Reason: "is no subject to which a message can be sent: use one without wildcards and spaces, such as orders.dead"}
	}
	return broker.CheckDeadLetter(module, s.o.DeadLetter, s.o.DeadLetterPublisher != nil)
}

// copyDeadLetter returns nil when a stream or the consumer's store has the copy, or if there is no subject for it.
func (d *delivery) copyDeadLetter(ctx context.Context, reason string) error {
	o := d.source.o
	if o.DeadLetter == "" {
		if !o.DropRejected {
			d.source.warning.Do(func() { broker.WarnOfDrop(ctx, module) })
		}
		return nil
	}
	header := nats.Header{}
	for name, values := range d.msg.Headers() {
		if !strings.HasPrefix(name, "Nats-") { // these are orders to the server, such as a rollup or a time to live
			header[name] = values
		}
	}
	// The id is that of the stored message. Under its key, the stream would drop a second message that conflicts with the first.
	header.Set(jetstream.MsgIDHeader, fmt.Sprintf("%s%s/%s@%d", letterIDPrefix, o.DeadLetter, d.m.ID, d.m.PublishedAt.UnixNano()))
	header.Set(HeaderID, d.m.Key)
	header.Del(HeaderSenderID)
	if id := senderIDOf(d.msg); id != "" && id != d.m.Key {
		header.Set(HeaderSenderID, id)
	}
	header.Set(HeaderReason, broker.Reason(reason))
	header.Set(HeaderSubject, d.msg.Subject())
	if originalSubject(d.msg) == d.m.Kind { // the header that said so was just replaced
		header.Set(HeaderKind, d.m.Kind)
	}
	publish := func(header nats.Header) error {
		_, err := o.DeadLetterPublisher.PublishMsg(ctx, &nats.Msg{Subject: o.DeadLetter, Data: d.msg.Data(), Header: header})
		return err
	}
	err := publish(header)
	if isTooLarge(err) {
		short := nats.Header{}
		setHeaders(short, broker.KindAndKeyHeaders(d.m))
		err = publish(short)
	}
	if isTooLarge(err) {
		err = publish(nil)
	}
	if isTooLarge(err) || hasCode(err, codeStoreFailed, codeSealed) {
		return broker.KeepInStore(ctx, ack.Safe(err))
	}
	// The letter was published anyway, because a consumer of its subject may have been created since the last check.
	if err == nil && d.source.retention.Load().discardsLetters {
		return broker.KeepInStore(ctx, errLetterDiscarded)
	}
	return err
}

// originalSubject returns the subject from which a dead letter was copied, or "".
func originalSubject(msg jetstream.Msg) string { return msg.Headers().Get(HeaderSubject) }
