package durable

import "crypto/sha256"

// Fingerprint returns a value for [Inbox].Fingerprint: the SHA-256 of a message's body, in every release. With it,
// another message under the same id is an [*IdentityConflictError]. Without a fingerprint, that message counts as a
// duplicate, and is acknowledged unhandled.
//
// Pass bytes that are the same in each delivery, and that contain the whole command: usually the body as it has arrived.
func Fingerprint(body []byte) []byte {
	sum := sha256.Sum256(body)
	return sum[:]
}
