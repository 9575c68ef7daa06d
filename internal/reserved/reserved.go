// Package reserved names the owners that carry the messages of relay.Send, and the operator that stands for a user's code. The names
// are stored, so they never change.
package reserved

import "strings"

// Prefix begins the id of every reserved owner.
const Prefix = "countersign:outbox:"

const (
	keyPrefix     = Prefix + "key:"
	messagePrefix = Prefix + "id:"
)

// IsOwner reports whether an owner's id is reserved.
func IsOwner(id string) bool { return strings.HasPrefix(id, Prefix) }

// OwnerOfKey returns the owner of all messages with this key.
func OwnerOfKey(key string) string { return keyPrefix + key }

// OwnerOfMessage returns the owner of one message without a key.
func OwnerOfMessage(id string) string { return messagePrefix + id }

// KeyOf returns the key of an owner's messages: "" if they have none, and the id itself if it is not reserved.
func KeyOf(owner string) string {
	if strings.HasPrefix(owner, messagePrefix) {
		return ""
	}
	return strings.TrimPrefix(owner, keyPrefix)
}
