package natsjetstream

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"net/textproto"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/relay"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// prepare lets [Options].Prepare edit a message, and leaves it with a Header that the publisher can write to. trace has
// the trace headers that the publisher adds later.
func (p *Publisher) prepare(ctx context.Context, pub relay.Publication, msg *nats.Msg, trace map[string]string) error {
	draft := &nats.Msg{Subject: msg.Subject, Data: bytes.Clone(msg.Data), Header: nats.Header{}}
	if err := p.o.Prepare(ctx, pub, draft); err != nil {
		return err
	}
	msg.Subject = draft.Subject
	msg.Data = draft.Data
	msg.Header = broker.WithoutReserved(draft.Header, trace)
	// A consumer that ignores the case of names would see two ids.
	maps.DeleteFunc(msg.Header, func(name string, _ []string) bool {
		return strings.EqualFold(name, jetstream.MsgIDHeader)
	})
	if looksLikeStatus(msg) {
		const reason = "is in a message without data, which clients take for a notice of the server and never hand to " +
			"a consumer: rename the header, or send a payload"
		return relay.Never(&countersign.MalformedError{Field: "prepared header " + statusHeader, Reason: reason})
	}
	return nil
}

// statusHeader is where a client puts the code of a server's notice, such as a heartbeat or the end of a pull request.
const statusHeader = "Status"

// looksLikeStatus reports whether a consumer's client would swallow the message, which then stays unacknowledged for
// ever. The client compares the name exactly, and reads the first value, which it has trimmed when sending.
func looksLikeStatus(msg *nats.Msg) bool {
	values := msg.Header[statusHeader]
	return len(msg.Data) == 0 && len(values) > 0 && textproto.TrimString(values[0]) != ""
}

// invalidHeaderCodes are the server's refusals of a malformed value in a header that it reads itself. They don't
// include a feature that the stream has turned off, or an unmet Nats-Expected header, because a retry can help there.
var invalidHeaderCodes = []jetstream.ErrorCode{
	10165, // Nats-TTL
	10171, // Nats-Incr
	10189, // Nats-Schedule
	10190, // Nats-Schedule-Target
	10191, // Nats-Schedule-TTL
	10192, // Nats-Schedule-Rollup
	10203, // Nats-Schedule-Source
	10212, // Nats-Scheduler
	10223, // Nats-Schedule-Time-Zone
}

// isInvalidHeader reports whether the client has refused the name of a header, or the server its value.
func isInvalidHeader(err error) bool {
	return errors.Is(err, nats.ErrBadHeaderMsg) || hasCode(err, invalidHeaderCodes...)
}
