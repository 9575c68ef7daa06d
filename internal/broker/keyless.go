package broker

import (
	"bytes"
	"encoding/gob"

	"github.com/countersign/countersign/ack"
)

// The replay of a message without a key calls SourceOptions.Key again. That must see what it would see in a delivery,
// or the message gets another key than its duplicates. An envelope has only headers of text, so the sources of RabbitMQ
// and SQS add the client's own form of such a message.

// headerOriginal is the last header of that envelope. Its value is in gob, and is stored format.
const headerOriginal = "Countersign-Original"

// AddOriginal returns the envelope with a message in the client's form. original needs no body.
func AddOriginal(e ack.Envelope, original any) ack.Envelope {
	var encoded bytes.Buffer
	if gob.NewEncoder(&encoded).Encode(original) == nil { // otherwise the replay takes the headers of text
		e.Headers = append(e.Headers, ack.Header{Name: headerOriginal, Value: encoded.Bytes()})
	}
	return e
}

// CutOriginal undoes [AddOriginal]. It reports whether the envelope had such a message.
func CutOriginal[T any](e ack.Envelope) (rest ack.Envelope, original T, found bool) {
	last := len(e.Headers) - 1
	if !e.NeedsKey || last < 0 || e.Headers[last].Name != headerOriginal {
		return e, original, false
	}
	err := gob.NewDecoder(bytes.NewReader(e.Headers[last].Value)).Decode(&original)
	e.Headers = e.Headers[:last]
	return e, original, err == nil
}
