package kafka

import (
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/broker"
	"github.com/twmb/franz-go/pkg/kgo"
)

// keyOf returns the key of a record, or "" if it has none. id is the record's [HeaderID]. Package broker explains the
// rules for a dead letter that has come back.
func (s *source) keyOf(r *kgo.Record, id string) string {
	senderID := broker.ReadSenderID(headerTexts(r))
	switch {
	case s.o.Key != nil && senderID != "":
		return broker.KeyOfLetter(s.o.Key, r, withID(r, senderID), id)
	case s.o.Key != nil:
		return s.o.Key(r)
	case senderID != "" && originalTopic(r) == r.Topic:
		return senderID
	}
	return id
}

// withID returns a copy of a record with another [HeaderID].
func withID(r *kgo.Record, id string) *kgo.Record {
	changed := *r
	changed.Headers = slices.Clone(r.Headers)
	for i, h := range changed.Headers {
		if strings.EqualFold(h.Key, HeaderID) {
			changed.Headers[i].Value = []byte(id)
		}
	}
	return &changed
}
