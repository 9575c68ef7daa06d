package watermill

import (
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
)

var _ ack.ReplaySource = (*source)(nil)

// DecodeLetter implements [ack.ReplaySource].
func (*source) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	return broker.ReadEnvelope(e, e.Subject), nil
}
