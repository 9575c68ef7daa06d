package sqs

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"iter"
	"strings"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

// The names of message attributes. A value is a String, or Binary if it has characters that SQS refuses.
const (
	HeaderID            = "Countersign-Id" // [relay.Publication].ID; in a dead letter, the key that its message had
	HeaderOwner         = "Countersign-Owner"
	HeaderKey           = "Countersign-Key"    // [relay.Message].Key, if there is one
	HeaderEffect        = "Countersign-Effect" // the effect's id, which is unique for its owner
	HeaderKind          = "Countersign-Kind"
	HeaderSchemaVersion = "Countersign-Schema-Version"
	HeaderCodecVersion  = "Countersign-Codec-Version"
	HeaderReason        = "Countersign-Reason"    // why a dead letter was rejected
	HeaderSenderID      = "Countersign-Sender-Id" // of a dead letter: the HeaderID that its key has replaced

	// HeaderEncoding is "base64" if the body is the payload in standard Base64, and "empty" if the payload has no bytes.
	// Without it, the body is the payload.
	HeaderEncoding = "Countersign-Encoding"
)

const (
	encodingBase64 = "base64"
	encodingEmpty  = "empty"
)

// Limits of SQS.
const (
	maxAttributes   = 10
	maxGroupIDBytes = 128
)

type attributes = map[string]types.MessageAttributeValue

// isText reports whether SQS takes s as a body, or as the value of a String attribute.
func isText(s string) bool {
	isForbidden := func(r rune) bool {
		return r < 0x20 && r != '\t' && r != '\n' && r != '\r' || r == 0xFFFE || r == 0xFFFF
	}
	return s != "" && utf8.ValidString(s) && !strings.ContainsFunc(s, isForbidden)
}

// encodeBody returns the body for a payload, and the value of [HeaderEncoding] if it needs one.
func encodeBody(payload string) (body, encoding string) {
	switch {
	case payload == "":
		return encodingEmpty, encodingEmpty
	case isText(payload):
		return payload, ""
	}
	return base64.StdEncoding.EncodeToString([]byte(payload)), encodingBase64
}

// decodeBody returns the payload of a message. If the body doesn't fit its [HeaderEncoding], it returns
// the body and false.
func decodeBody(msg types.Message) (payload []byte, ok bool) {
	body := aws.ToString(msg.Body)
	switch attributeText(msg.MessageAttributes[HeaderEncoding]) {
	case "":
		return []byte(body), true
	case encodingEmpty:
		if body == encodingEmpty {
			return []byte{}, true
		}
	case encodingBase64:
		if decoded, err := base64.StdEncoding.DecodeString(body); err == nil {
			return decoded, true
		}
	}
	return []byte(body), false
}

// newAttribute returns an attribute for a value that is not empty.
func newAttribute(value string) types.MessageAttributeValue {
	if isText(value) {
		return types.MessageAttributeValue{DataType: new("String"), StringValue: &value}
	}
	return types.MessageAttributeValue{DataType: new("Binary"), BinaryValue: []byte(value)}
}

func attributeText(a types.MessageAttributeValue) string {
	if a.StringValue != nil {
		return *a.StringValue
	}
	return string(a.BinaryValue)
}

func attributeTexts(all attributes) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		for name, a := range all {
			if !yield(name, attributeText(a)) {
				return
			}
		}
	}
}

// messageSize returns what counts towards the size limit.
func messageSize(body string, all attributes) int {
	size := len(body)
	for name, a := range all {
		size += len(name) + len(aws.ToString(a.DataType)) + len(attributeText(a))
	}
	return size
}

// fifoID returns id as a MessageGroupId or a MessageDeduplicationId. One that SQS would refuse is replaced
// by its hash. Order rests on the result, so it must never change.
func fifoID(id string) string {
	isForbidden := func(r rune) bool { return r < '!' || r > '~' }
	if id != "" && len(id) <= maxGroupIDBytes && !strings.ContainsFunc(id, isForbidden) {
		return id
	}
	sum := sha256.Sum256([]byte(id))
	return hex.EncodeToString(sum[:])
}
