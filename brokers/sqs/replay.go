package sqs

import (
	"errors"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
)

var errNotDecoded = ack.Safe(errors.New("sqs: the body does not fit its attribute " + HeaderEncoding))

// decodeLetter is the method of [ack.ReplaySource]. The envelope has the queue's URL as its subject, and the body as SQS has it.
func decodeLetter(e ack.Envelope) (ack.Message, error) {
	msg := types.Message{Body: new(string(e.Body)), MessageAttributes: attributes{}}
	for _, h := range e.Headers {
		msg.MessageAttributes[h.Name] = newAttribute(string(h.Value))
	}
	payload, isDecoded := decodeBody(msg)
	if !isDecoded {
		return ack.Message{}, errNotDecoded
	}
	m := broker.ReadEnvelope(e, nameOf(e.Subject))
	m.Payload = payload
	if isFIFO(e.Subject) {
		m.OrderKey = keyOfGroup(string(e.RoutingKey), msg)
	}
	return m, nil
}
