package pubsub

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"strings"
	"unicode/utf8"

	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/relay"
)

// maxOrderingKeyBytes is a limit of Pub/Sub.
const maxOrderingKeyBytes = 1024

// prepare lets [Options].Prepare edit a message, and checks the result. own are the attributes that the publisher adds
// later.
func (p *Publisher) prepare(ctx context.Context, pub relay.Publication, msg *pubsubpb.PubsubMessage, own map[string]string) error {
	draft := &pubsubpb.PubsubMessage{
		Data:        bytes.Clone(msg.GetData()),
		OrderingKey: msg.GetOrderingKey(),
		Attributes:  map[string]string{},
	}
	if err := p.options.Prepare(ctx, pub, draft); err != nil {
		return err
	}
	msg.Data = draft.GetData()
	msg.OrderingKey = draft.GetOrderingKey()
	msg.Attributes = broker.WithoutReserved(draft.GetAttributes(), own)
	return relay.Never(checkPrepared(msg))
}

// checkPrepared applies the documented rules for ordering keys and attributes. Emulators don't apply them, and the
// client reports invalid UTF-8 as an internal error, which would be retried for ever.
func checkPrepared(msg *pubsubpb.PubsubMessage) error {
	if err := checkText("prepared OrderingKey", msg.GetOrderingKey(), maxOrderingKeyBytes); err != nil {
		return err
	}
	for name, value := range msg.GetAttributes() {
		if err := checkName(name); err != nil {
			return err
		}
		if err := checkText(fmt.Sprintf("prepared attribute %q", name), value, maxValueBytes); err != nil {
			return err
		}
	}
	return nil
}

func checkName(name string) error {
	const field = "name of a prepared attribute"
	// Google's own clients publish attributes such as googclient_traceparent, so those are left to the server.
	isGoogles := strings.HasPrefix(strings.ToLower(name), "goog") && !strings.HasPrefix(name, "googclient_")
	if name == "" || isGoogles {
		reason := fmt.Sprintf("is %.300q: use a name that is not empty, and doesn't begin with goog", name)
		return &countersign.MalformedError{Field: field, Reason: reason}
	}
	return checkText(field, name, maxNameBytes)
}

func checkText(field, text string, maxBytes int) error {
	if len(text) > maxBytes {
		return &countersign.LimitError{Field: field, Unit: "bytes", Limit: int64(maxBytes), Actual: int64(len(text))}
	}
	if !utf8.ValidString(text) {
		return &countersign.MalformedError{Field: field, Reason: "is not valid UTF-8: encode it, for example in Base64"}
	}
	return nil
}

// mergeAttributes returns a new map with the prepared attributes and the publisher's own.
func mergeAttributes(prepared, own map[string]string) map[string]string {
	all := maps.Clone(own)
	maps.Copy(all, prepared)
	return all
}
