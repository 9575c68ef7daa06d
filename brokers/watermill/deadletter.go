package watermill

import (
	"context"
	"maps"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/countersign/countersign/internal/broker"
)

// A dead letter has the payload and the metadata of its message, and these. Its UUID is new, because a broker may drop the second
// message with one UUID.
const (
	MetadataID       = "Countersign-Id" // the key that its message had; a source takes it as the key again
	MetadataReason   = "Countersign-Reason"
	MetadataSenderID = "Countersign-Sender-Id" // the UUID that its message had, if that was not the key
)

// copyDeadLetter returns nil when the publisher has taken the copy, or if there is no topic for it.
func (d *delivery) copyDeadLetter(ctx context.Context, reason string) error {
	o := d.source.o
	if o.DeadLetter == "" {
		if !o.DropRejected {
			d.source.warning.Do(func() { broker.WarnOfDrop(ctx, module) })
		}
		return nil
	}
	letter := message.NewMessageWithContext(ctx, watermill.NewUUID(), d.msg.Payload)
	maps.Copy(letter.Metadata, d.msg.Metadata)
	letter.Metadata.Set(MetadataID, d.m.Key)
	letter.Metadata.Set(MetadataReason, broker.Reason(reason))
	// A letter that is rejected again has the sender's id already.
	if id := defaultKey(d.msg); id != "" && id != d.m.Key && letter.Metadata.Get(MetadataSenderID) == "" {
		letter.Metadata.Set(MetadataSenderID, id)
	}
	return o.DeadLetterPublisher.Publish(o.DeadLetter, letter)
}
