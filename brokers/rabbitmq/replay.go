package rabbitmq

import (
	"cmp"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
)

var _ ack.ReplaySource = (*source)(nil)

// DecodeLetter implements [ack.ReplaySource]. The envelope has the queue as its subject, and its headers name the kind unless that
// is the routing key: see [copyOf].
func (*source) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	return broker.ReadEnvelope(e, cmp.Or(string(e.RoutingKey), e.Subject)), nil
}
