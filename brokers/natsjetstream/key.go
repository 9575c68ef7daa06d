package natsjetstream

import (
	"cmp"
	"maps"
	"strings"

	"github.com/countersign/countersign/internal/broker"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// The headers of a dead letter that an older release has published to a stream. A source reads them if it returns.
const (
	HeaderID       = "Countersign-Id" // the key that its message had
	HeaderReason   = "Countersign-Reason"
	HeaderSubject  = "Countersign-Subject"
	HeaderSenderID = "Countersign-Sender-Id" // the Nats-Msg-Id that its message had, if that was not the key
)

// letterIDPrefix begins the Nats-Msg-Id of such a letter.
const letterIDPrefix = "dead-letter/"

// originalSubject returns the subject from which such a letter was copied, or "".
func originalSubject(msg jetstream.Msg) string { return msg.Headers().Get(HeaderSubject) }

// keyOrPosition returns the key of a message. If the source has no Key function, its position replaces a missing id.
func (s *source) keyOrPosition(msg jetstream.Msg, position string) (key string, isPosition bool) {
	key = s.keyOf(msg)
	if key == "" && s.o.Key == nil {
		return position, true
	}
	return key, false
}

// keyOf returns the key of a message, or "" if it has none.
//
// A dead letter that an older release has published keeps its key if it returns. The option Key is first called on a
// copy that has the letter's [HeaderSenderID] as its id. If the result is not the letter's [HeaderID], Key is called on
// the unchanged letter. See [broker.KeyOfLetter].
func (s *source) keyOf(msg jetstream.Msg) string {
	header := msg.Headers()
	letterKey := letterKeyOf(header)
	senderID := header.Get(HeaderSenderID)
	isAtOrigin := originalSubject(msg) == msg.Subject()
	if s.o.Key == nil {
		if isAtOrigin && senderID != "" {
			return senderID
		}
		return cmp.Or(letterKey, header.Get(jetstream.MsgIDHeader))
	}
	// A letter has a Nats-Msg-Id of its own even if its key was the sender's id, so that it has no HeaderSenderID.
	// Only a reader of dead letters wants the letter's own id.
	if isAtOrigin {
		senderID = cmp.Or(senderID, letterKey)
	}
	if senderID == "" || hasNewID(header) {
		return s.o.Key(msg)
	}
	return broker.KeyOfLetter(s.o.Key, msg, withID(msg, senderID), header.Get(HeaderID))
}

// letterKeyOf returns the key that the message of a dead letter had, or "" for any other message.
func letterKeyOf(header nats.Header) string {
	if header.Get(HeaderReason) == "" {
		return ""
	}
	return header.Get(HeaderID)
}

// hasNewID reports whether an operator has given a dead letter a Nats-Msg-Id that is neither its own nor its key.
func hasNewID(header nats.Header) bool {
	id := header.Get(jetstream.MsgIDHeader)
	return id != "" && !strings.HasPrefix(id, letterIDPrefix) && id != header.Get(HeaderID)
}

// withID returns a message that shows another Nats-Msg-Id.
func withID(msg jetstream.Msg, id string) jetstream.Msg {
	header := maps.Clone(msg.Headers())
	header.Set(jetstream.MsgIDHeader, id)
	return msgWithHeader{Msg: msg, header: header}
}

type msgWithHeader struct {
	jetstream.Msg
	header nats.Header
}

func (m msgWithHeader) Headers() nats.Header { return m.header }
