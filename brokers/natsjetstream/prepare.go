package natsjetstream

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"strings"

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
	return nil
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
