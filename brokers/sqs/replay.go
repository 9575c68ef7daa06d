package sqs

import (
	"errors"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
)

var errNotDecoded = ack.Safe(errors.New("sqs: the body does not fit its attribute " + HeaderEncoding))

// decodeLetter is the method of [ack.ReplaySource]. The envelope has the queue's URL as its subject, and the body as SQS has it.
func (q *queue) decodeLetter(e ack.Envelope) (ack.Message, error) {
	e, msg, hasOriginal := broker.CutOriginal[types.Message](e)
	if !hasOriginal {
		msg = types.Message{MessageId: &e.ID, MessageAttributes: attributes{}}
		for _, h := range e.Headers {
			msg.MessageAttributes[h.Name] = newAttribute(string(h.Value))
		}
	}
	msg.Body = new(string(e.Body))
	payload, isDecoded := decodeBody(msg)
	if !isDecoded {
		return ack.Message{}, errNotDecoded
	}
	m := broker.ReadEnvelope(e, nameOf(e.Subject))
	m.Payload = payload
	if isFIFO(e.Subject) {
		m.OrderKey = keyOfGroup(string(e.RoutingKey), msg)
	}
	m.KeyIsCustom = q.options.Key != nil
	if e.NeedsKey {
		msg.Body = new(string(payload))
		m.Key = q.keyOf(msg)
	}
	return m, nil
}
