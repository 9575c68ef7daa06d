package relay

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/internal/valid"
)

// MaxKeyBytes is the longest Key, and the longest ID, of a [Message].
const MaxKeyBytes = 400

// A Message is what [Send] stores for a [Publisher].
type Message struct {
	// Kind is the topic or subject, unless the publisher chooses another. It is required. A consumer gets it as ack.Message.Kind.
	Kind string

	// Key is optional. Messages with the same key are published one after another, whatever their kinds, in the order in
	// which their transactions commit. A message without a key waits for no other. A consumer gets it as ack.Message.OrderKey.
	Key string

	// Payload reaches the publisher unchanged. It can be empty, and has at most [durable.MaxPayloadBytes].
	Payload []byte

	// ID is optional. A message whose key and id are stored already is not stored again, until retention has deleted it.
	// Without an ID, each call sends a new message. Receivers get [Publication].ID in both cases.
	ID string

	// Tenant is optional, and names a namespace. Operators see and erase the message as that tenant's. Without it, a message belongs
	// to the tenant of the job or observer that sends it, if any. It does not reach the publisher, and has no say in order or
	// identity: tenants that use the same Key and ID share one message.
	Tenant string
}

// Send stores messages in a transaction. A [Relay] publishes them if and only if that commits. tx is a transaction of any
// backend or integration. If it is the store itself, the messages commit together, in a transaction of their own.
//
// Each message is published at least once, always with the same [Publication].ID. After an error of the publisher it is
// tried again without a limit, unless that error is [Never] or [Rejected]. Later messages with its key wait meanwhile,
// and also while it is parked.
//
// A key is locked until the transaction ends, like a row that you update. One call locks its keys in a fixed order, so pass
// all messages to one call if you can. A call takes at most [durable.MaxCommitItems] messages of [durable.MaxCommitBytes]
// together, and keeps no reference to their payloads.
//
// In a handler on a database server, calls after the first can share their statements if their messages have no ID.
// Their keys are then locked together, before the commit at the latest. On Postgres that is before your next statement.
//
// Each message is stored with its [Origin], so pass the context that your handler has received.
//
// On Postgres, close the rows of your queries first: a key or an id can't be looked up beside open rows.
//
// After an error, no message of the call is stored. It is one of these, or an error of the database:
//
//   - a [*countersign.MalformedError] or a [*countersign.LimitError];
//   - a [*durable.IdentityConflictError] if a key and id are stored with another kind or payload.
//
// Outside of a transaction, Send repeats a commit whose reply was lost, which stores nothing twice. If the database stays
// away, it returns an [*UnknownOutcomeError]: the messages may be stored, and only those with an ID are safe to send again.
func Send(ctx context.Context, tx Store, messages ...Message) error {
	sender, ok := tx.(Sender)
	if !ok {
		return &countersign.MalformedError{Field: "transaction", Reason: "is nil, or lacks the method of relay.Sender: " + port.Remedy(tx)}
	}
	return sender.SendMessages(ctx, SendMessages{Messages: messages})
}

// A Sender stores messages. Every backend and each of its transactions implements it.
type Sender interface {
	// SendMessages does what [Send] describes.
	SendMessages(ctx context.Context, req SendMessages) error
}

// SendMessages is the request of [Sender.SendMessages].
type SendMessages struct {
	Messages []Message // none does nothing
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r SendMessages) Check() error {
	if n := len(r.Messages); n > durable.MaxCommitItems {
		return &countersign.LimitError{Field: "messages", Unit: "items", Limit: durable.MaxCommitItems, Actual: int64(n)}
	}
	size := 0
	for i, m := range r.Messages {
		if err := m.check(); err != nil {
			return fmt.Errorf("message %d: %w", i, err)
		}
		size += len(m.Kind) + len(m.Key) + len(m.ID) + len(m.Payload)
	}
	if size > durable.MaxCommitBytes {
		return &countersign.LimitError{Field: "messages", Unit: "bytes", Limit: durable.MaxCommitBytes, Actual: int64(size)}
	}
	return nil
}

func (m Message) check() error {
	if err := countersign.CheckIdentity("kind", m.Kind); err != nil {
		return err
	}
	if err := valid.Text("key", m.Key, MaxKeyBytes); err != nil {
		return err
	}
	if err := valid.Text("id", m.ID, MaxKeyBytes); err != nil {
		return err
	}
	if err := valid.Text("tenant", m.Tenant, countersign.MaxIdentityBytes); err != nil {
		return err
	}
	return durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: m.Payload}.Check("payload")
}

// OwnerOfKey returns the id of the reserved owner whose effects are the messages with this key. Use it to list them
// with [Operations.ListEffects], or to delete those that were published with [durable.Operations].EraseOwner.
func OwnerOfKey(key string) string { return reserved.OwnerOfKey(key) }

// Key returns what the publication is in order with: the Key of a [Message], or the id of any other effect's owner. Give it
// to a broker as the partition key. It is empty for a message without a key.
func (p Publication) Key() string { return reserved.KeyOf(p.Owner) }
