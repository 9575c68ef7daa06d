package kafka

import (
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/broker"
	"github.com/twmb/franz-go/pkg/kgo"
)

// keyOf returns the key of a record, or "" if it has none. id is the record's [HeaderID].
//
// A dead letter that an older release has published keeps its key if it returns. The option Key is first called on a
// copy that has the letter's [HeaderSenderID] as its id. If the result is not the letter's [HeaderID], Key is called on
// the unchanged letter. See [broker.KeyOfLetter].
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
