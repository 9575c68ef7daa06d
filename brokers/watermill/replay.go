package watermill

import (
	"bytes"
	"strings"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
)

var _ ack.ReplaySource = (*source)(nil)

// noUUIDPrefix begins the random id of a message that has neither a UUID nor a key.
const noUUIDPrefix = "no-uuid/"

// DecodeLetter implements [ack.ReplaySource].
func (s *source) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	m := broker.ReadEnvelope(e, e.Subject)
	m.KeyIsCustom = s.o.Key != nil
	if e.NeedsKey {
		m.Key = s.keyOf(messageOfLetter(e))
	}
	return m, nil
}

func messageOfLetter(e ack.Envelope) *message.Message {
	msg := message.NewMessage(e.ID, bytes.Clone(e.Body))
	if strings.HasPrefix(e.ID, noUUIDPrefix) {
		msg.UUID = ""
	}
	for _, h := range e.Headers {
		msg.Metadata.Set(h.Name, string(h.Value))
	}
	return msg
}
