package broker

import (
	"cmp"
	"iter"

	"github.com/countersign/countersign/ack"
)

// HeaderTexts yields the headers of an [ack.Envelope].
func HeaderTexts(headers []ack.Header) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		for _, h := range headers {
			if !yield(h.Name, string(h.Value)) {
				return
			}
		}
	}
}

// ReadEnvelope returns what most sources decode of a dead letter: see [ack.ReplaySource]. subject is that of the message.
func ReadEnvelope(e ack.Envelope, subject string) ack.Message {
	m := ReadHeaders(HeaderTexts(e.Headers))
	m.Payload = e.Body
	m.Headers = e.Headers
	m.Subject = subject
	m.Kind = cmp.Or(m.Kind, subject)
	m.OrderKey = ReadOrderKey(HeaderTexts(e.Headers))
	return m
}
