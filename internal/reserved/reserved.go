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

// FeedStore is the event store that has the feed of owners. Its namespace is no tenant's.
const FeedStore = "countersign:feeds"

// Application stands in the place of an operator's name if the user's own code has cancelled a job.
const Application = "countersign:application"

// InheritedPause ends the operator's name in a pause that a tenant has got from the pause of a job kind for all
// tenants.
const InheritedPause = " (for all tenants)"

// IsInheritedPause reports whether a pause with this operator lasts only as long as the kind's pause for all tenants.
func IsInheritedPause(operator string) bool { return strings.HasSuffix(operator, InheritedPause) }
