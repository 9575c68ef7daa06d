package durable

import (
	"crypto/sha256"

	"github.com/countersign/countersign/internal/digest"
)

// FingerprintPayload returns a value for [Inbox].Fingerprint that binds a message's bytes, its schema version and its codec version.
// A message under the same id that differs in any of the three is an [*IdentityConflictError]. Without a fingerprint, that message
// counts as a duplicate, and is acknowledged unhandled.
//
// Pass what is the same in each delivery: the whole body as it has arrived, and the versions that its sender has given it. Don't pass
// those that your program writes today. If the sender gives no versions, use 1. A commit with a version outside 1 to [MaxVersion] is
// malformed.
//
// The result also matches the [Fingerprint] of the same bytes, whichever of the two was committed first. So you can switch between
// them, and run both side by side, without conflicts for messages that are delivered again.
func FingerprintPayload(message Payload) []byte {
	return digest.Inbox{Body: Fingerprint(message.Bytes), HasVersions: true, Schema: message.SchemaVersion, Codec: message.CodecVersion}.Bytes()
}

// Fingerprint returns a value for [Inbox].Fingerprint: the SHA-256 of a message's body, in every release. It binds no versions, so
// prefer [FingerprintPayload].
//
// Pass bytes that are the same in each delivery, and that contain the whole command: usually the body as it has arrived.
func Fingerprint(body []byte) []byte {
	sum := sha256.Sum256(body)
	return sum[:]
}

// checkFingerprint refuses the result of [FingerprintPayload] for versions that no payload can have.
func checkFingerprint(fingerprint []byte) error {
	f := digest.ParseInbox(fingerprint)
	if !f.HasVersions {
		return nil
	}
	return Payload{SchemaVersion: f.Schema, CodecVersion: f.Codec}.Check("fingerprint's payload")
}
