package pubsub

import (
	"fmt"
	"regexp"
	"strings"

	gcppubsub "cloud.google.com/go/pubsub/v2"
	"github.com/countersign/countersign"
)

// The names of message attributes.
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
)

// Limits of Pub/Sub.
const (
	maxAttributes = 100
	maxNameBytes  = 256  // of an attribute
	maxValueBytes = 1024 // of an attribute
)

// The collections in the names of resources.
const (
	topics        = "topics"
	subscriptions = "subscriptions"
)

// resourceName is more lenient than Pub/Sub, because its emulators are.
var resourceName = regexp.MustCompile(`^projects/[^/]+/(\w+)/[\w.~+%-]+$`)

// fullName returns the full name for the id or the name of a topic or a subscription.
func fullName(client *gcppubsub.Client, collection, field, nameOrID string) (string, error) {
	name := nameOrID
	if !strings.Contains(name, "/") {
		name = "projects/" + client.Project() + "/" + collection + "/" + name
	}
	if match := resourceName.FindStringSubmatch(name); match == nil || match[1] != collection {
		return "", &countersign.MalformedError{Field: field, Reason: fmt.Sprintf("is %.300q, which is no id or name of %s: use only letters, digits and the characters -_.~+%% in an id", nameOrID, collection)}
	}
	return name, nil
}
