package sqs

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/internal/pull"
)

// SourceOptions are the options of [Source]. The zero value is useful.
type SourceOptions struct {
	// Key returns what identifies the message for its sender. Nil takes the attribute [HeaderID], or, without it, the
	// MessageId. SNS and S3 can send one event twice, with two such ids: take their own id from the body then.
	// The Body of msg is decoded already. Key is called concurrently.
	//
	// If Key returns "", the message becomes a dead letter, whose replay calls Key again. If nobody would keep that
	// letter, the message stays at the broker, and the consumer ends with a [*countersign.MalformedError].
	//
	// A dead letter that is published again keeps its key: Key is first called on a copy that has the letter's
	// [HeaderSenderID] as its id. If the result is not the letter's [HeaderID], Key is called on the unchanged letter.
	Key func(msg types.Message) string
	// OrderKey returns the [ack.Message].OrderKey of a message of a standard queue, or "" if it needs no order. Nil takes the key or
	// the owner with which a relay has published it. It is called like Key. On a FIFO queue, the group decides instead.
	OrderKey func(msg types.Message) string

	// DropRejected keeps the bodies of messages out of the consumer's store. A rejected message is then lost, unless
	// the source sees a RedrivePolicy.
	DropRejected bool
}

// Source returns the messages of a queue, for [ack.Gate.Run] and [ack.Once]. queue is its URL or its name. Source makes no
// request, and returns nil if client is nil.
//
//   - An acknowledgment deletes the message. It is confirmed only within the visibility timeout: later, SQS accepts the stale
//     receipt handle and may keep the message.
//   - A handler gets the queue's name as [ack.Message].Subject, and the message attributes as Headers. SNS passes its attributes on
//     only with raw message delivery. Without that, they are part of the payload.
//   - The visibility timeout is the lease. If it is 0, the source asks for 30 seconds instead. Extensions and delays
//     end 12 hours after the message was received, as SQS demands.
//   - On a FIFO queue, the messages of a group are handled one after another, and one that fails holds up its group.
//   - A rejected message is copied to the queue of the RedrivePolicy, and deleted only after that. The copy gets
//     [HeaderID] and [HeaderReason] if there is room. Without a policy, or if that queue refuses the message as too
//     large or invalid, the consumer keeps it as a dead letter in its store. In a loop of your own, Reject then fails,
//     and the message comes again.
//   - A message whose body doesn't fit its [HeaderEncoding] has no key.
//   - With a RedrivePolicy, the source is an [ack.LimitedSource]: an outage of the database uses up no receives. It reads a FIFO
//     queue one message at a time then, so that no message loses a receive to an earlier one of its group.
//   - A redrive from the dead letters gives a message a new id. If that id is the key and the effect may have happened,
//     a gate copies the message itself, with [HeaderID]. If the effect is external and the policy allows several
//     receives, it keeps retrying in the one before the last, and makes no call in the last one. Set
//     [SourceOptions].Key for a gate to avoid both.
//   - A message that still fails shortly before the end of the MessageRetentionPeriod is rejected.
//
// The source reads the queue's settings before the first message, and then every minute. If the queue is deleted, the
// error of Receive matches [countersign.ErrClosed]. A consumer takes up to two seconds to stop, because it lets its
// long poll end.
//
// The client needs sqs:ReceiveMessage, sqs:DeleteMessage and sqs:ChangeMessageVisibility, and sqs:SendMessage on the dead-letter
// queue. A name needs sqs:GetQueueUrl too. Without sqs:GetQueueAttributes, the source uses a visibility timeout of 30 seconds,
// assumes a retention of four days, and sees no RedrivePolicy: it can't tell which delivery is the last, and the store
// keeps rejected messages.
func Source(client *awssqs.Client, queue string, o SourceOptions) ack.Source {
	if client == nil {
		return nil
	}
	q := newQueue(client, queue, o)
	return pull.New(pull.Broker{
		Fetch:           q.receive,
		Acknowledge:     q.delete,
		SetLease:        q.changeVisibility,
		DecodeLetter:    q.decodeLetter,
		ErrorCode:       errorCode,
		FetchSize:       q.fetchSize,
		DeliveryLimit:   q.deliveryLimit,
		Confirms:        true,
		AcknowledgeSize: maxBatchSize,
		MaxLease:        maxVisibility,
		MaxTotalLease:   maxVisibility,
		StopGrace:       pollTime + 3*time.Second,
	})
}

// Limits of SQS.
const (
	maxBatchSize  = 10
	maxVisibility = 12 * time.Hour
)

// pollTime is short because a consumer that stops must wait for its long poll. SQS goes on with a
// cancelled one, which then hides the next message and uses up one of its receives.
const pollTime = 2 * time.Second

// pollTimeout ends a poll on a connection that has gone silent. The client sets no limit.
const pollTimeout = 30 * time.Second

// A queue makes the requests of a source.
type queue struct {
	client   *awssqs.Client
	name     string // or URL
	options  SourceOptions
	queues   directory
	settings pull.Settings[settings]
}

func newQueue(client *awssqs.Client, name string, o SourceOptions) *queue {
	q := &queue{client: client, name: name, options: o, queues: directory{client: client}}
	q.settings.Read = q.readSettings
	return q
}

func (q *queue) deliveryLimit() int {
	if s := q.settings.Cached(); s != nil {
		return s.limit
	}
	return ack.UnknownLimit
}

// fetchSize is 1 for a FIFO queue that may have a limit. A batch would count as a receive for the messages that wait behind the first
// one of their group.
func (q *queue) fetchSize() int {
	if isFIFO(q.name) && q.deliveryLimit() != 0 {
		return 1
	}
	return maxBatchSize
}

func (q *queue) receive(ctx context.Context, size int) (pull.Batch, error) {
	s, err := q.settings.Get(ctx)
	if err != nil {
		return pull.Batch{}, err
	}
	in := &awssqs.ReceiveMessageInput{
		QueueUrl:                    &s.url,
		MaxNumberOfMessages:         int32(min(size, q.fetchSize())),
		WaitTimeSeconds:             int32(pollTime / time.Second),
		VisibilityTimeout:           int32(s.visibility / time.Second), // so it is known even if the queue's has changed
		MessageAttributeNames:       []string{"All"},
		MessageSystemAttributeNames: []types.MessageSystemAttributeName{types.MessageSystemAttributeNameAll},
	}
	if isFIFO(s.url) {
		in.ReceiveRequestAttemptId = new(rand.Text()) // the client's retry gets the messages of a lost answer
	}
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	out, err := q.client.ReceiveMessage(ctx, in)
	if err != nil {
		return pull.Batch{}, receiveError(err)
	}
	batch := pull.Batch{Lease: s.visibility}
	for _, msg := range out.Messages {
		batch.Messages = append(batch.Messages, q.newMessage(s, msg))
	}
	return batch, nil
}

func (q *queue) newMessage(s *settings, msg types.Message) pull.Message {
	m := pull.Message{Message: broker.ReadHeaders(attributeTexts(msg.MessageAttributes)), Handle: aws.ToString(msg.ReceiptHandle)}
	m.ID = aws.ToString(msg.MessageId)
	m.ReceiveCount, _ = strconv.Atoi(systemAttribute(msg, types.MessageSystemAttributeNameApproximateReceiveCount))
	m.LastDelivery = s.limit > 0 && m.ReceiveCount >= s.limit
	if sent, err := strconv.ParseInt(systemAttribute(msg, types.MessageSystemAttributeNameSentTimestamp), 10, 64); err == nil {
		m.PublishedAt = time.UnixMilli(sent)
	}
	m.ExpiresAt = broker.Expiry(m.PublishedAt, s.retentions...)
	payload, isDecoded := decodeBody(msg)
	m.Payload = payload
	decoded := func() types.Message {
		decoded := msg
		decoded.Body = new(string(payload))
		return decoded
	}
	m.Key = ""
	if isDecoded {
		m.Key = q.keyOf(decoded())
	}
	m.KeyIsCustom = q.options.Key != nil
	m.WasDeadLetter = m.WasDeadLetter || systemAttribute(msg, types.MessageSystemAttributeNameDeadLetterQueueSourceArn) != ""
	group := systemAttribute(msg, types.MessageSystemAttributeNameMessageGroupId)
	switch {
	case isFIFO(s.url): // on a standard queue, a group is only a tenant
		m.Group = group
		m.OrderKey = keyOfGroup(group, msg)
		m.OrderedBySource = true
	case q.options.OrderKey == nil:
		m.OrderKey = broker.ReadOrderKey(attributeTexts(msg.MessageAttributes))
	case isDecoded:
		m.OrderKey = q.options.OrderKey(decoded())
	}
	m.Subject = nameOf(s.url)
	m.Kind = cmp.Or(m.Kind, m.Subject)
	m.Headers = broker.EnvelopeHeaders(attributeTexts(msg.MessageAttributes))
	m.Keeper = broker.Keeper(s.deadLetter != "", q.options.DropRejected)
	key := m.Key
	m.Envelope = func() ack.Envelope {
		headers := broker.EnvelopeHeaders(attributeTexts(msg.MessageAttributes))
		e := ack.Envelope{Subject: s.url, RoutingKey: []byte(group), Headers: headers, Body: []byte(aws.ToString(msg.Body))}
		if key != "" {
			return e
		}
		original := msg
		original.Body, original.ReceiptHandle = nil, nil
		return broker.AddOriginal(e, original)
	}
	if s.deadLetter != "" {
		m.DeadLetter = func(ctx context.Context, key, reason string) error {
			return q.sendDeadLetter(ctx, s.deadLetter, msg, key, reason)
		}
	}
	return m
}

// keyOf returns the key of a decoded message, which may be a dead letter that has come back.
func (q *queue) keyOf(msg types.Message) string {
	if q.options.Key == nil {
		// Not the MessageDeduplicationId: it can be the hash of the body, and is unique only for five minutes.
		return cmp.Or(broker.ReadHeaders(attributeTexts(msg.MessageAttributes)).Key, aws.ToString(msg.MessageId))
	}
	senderID := attributeText(msg.MessageAttributes[HeaderSenderID])
	if senderID == "" {
		return q.options.Key(msg)
	}
	asSent := msg
	asSent.MessageAttributes = maps.Clone(msg.MessageAttributes)
	asSent.MessageAttributes[HeaderID] = newAttribute(senderID)
	return broker.KeyOfLetter(q.options.Key, msg, asSent, attributeText(msg.MessageAttributes[HeaderID]))
}

// keyOfGroup returns the order key of a message of a FIFO queue. If a relay has published it, the group can be the hash of its key, or
// a stand-in because it has none.
func keyOfGroup(group string, msg types.Message) string {
	key := broker.ReadOrderKey(attributeTexts(msg.MessageAttributes))
	_, isFromRelay := msg.MessageAttributes[HeaderOwner]
	if isFromRelay || (key != "" && fifoID(key) == group) {
		return key
	}
	return group
}

func systemAttribute(msg types.Message, name types.MessageSystemAttributeName) string {
	return msg.Attributes[string(name)]
}

// A batch request succeeds even if some of its entries fail. The id of an entry is its index.

func (q *queue) delete(ctx context.Context, handles []string) []error {
	in := &awssqs.DeleteMessageBatchInput{QueueUrl: &q.settings.Cached().url}
	for i, handle := range handles {
		in.Entries = append(in.Entries, types.DeleteMessageBatchRequestEntry{Id: new(strconv.Itoa(i)), ReceiptHandle: &handle})
	}
	out, err := q.client.DeleteMessageBatch(ctx, in)
	if err != nil {
		return slices.Repeat([]error{err}, len(handles))
	}
	var succeeded []string
	for _, entry := range out.Successful {
		succeeded = append(succeeded, aws.ToString(entry.Id))
	}
	return entryErrors(len(handles), succeeded, out.Failed)
}

func (q *queue) changeVisibility(ctx context.Context, handles []string, seconds int32) []error {
	in := &awssqs.ChangeMessageVisibilityBatchInput{QueueUrl: &q.settings.Cached().url}
	for i, handle := range handles {
		entry := types.ChangeMessageVisibilityBatchRequestEntry{Id: new(strconv.Itoa(i)), ReceiptHandle: &handle, VisibilityTimeout: seconds}
		in.Entries = append(in.Entries, entry)
	}
	out, err := q.client.ChangeMessageVisibilityBatch(ctx, in)
	if err != nil {
		return slices.Repeat([]error{err}, len(handles))
	}
	var succeeded []string
	for _, entry := range out.Successful {
		succeeded = append(succeeded, aws.ToString(entry.Id))
	}
	return entryErrors(len(handles), succeeded, out.Failed)
}

var errNoResult = errors.New("sqs: the answer to a batch has no result for the message")

// entryErrors returns the result of each entry. Only one that is listed as successful has no error.
func entryErrors(count int, succeeded []string, failed []types.BatchResultErrorEntry) []error {
	errs := make([]error, count)
	for i := range errs {
		id := strconv.Itoa(i)
		at := slices.IndexFunc(failed, func(entry types.BatchResultErrorEntry) bool { return aws.ToString(entry.Id) == id })
		if at >= 0 {
			errs[i] = entryError(failed[at])
		} else if !slices.Contains(succeeded, id) {
			errs[i] = pull.Transient(errNoResult)
		}
	}
	return errs
}

func entryError(entry types.BatchResultErrorEntry) error {
	err := fmt.Errorf("sqs: %w", &smithy.GenericAPIError{Code: aws.ToString(entry.Code), Message: aws.ToString(entry.Message)})
	if entry.SenderFault {
		return err
	}
	return pull.Transient(err)
}

// reservedName matches the attributes that AWS services can set, and that SQS refuses from us.
var reservedName = regexp.MustCompile(`(?i)^(aws|amazon)\.`)

var errNoRoomForKey = ack.Safe(errors.New("sqs: the dead letter has no room for its key"))

// sendDeadLetter copies a message to a queue, with its body as it came. If the queue refuses it, the consumer's store
// gets it.
func (q *queue) sendDeadLetter(ctx context.Context, queueURL string, msg types.Message, key, reason string) error {
	original := attributes{}
	for name, a := range msg.MessageAttributes {
		if reservedName.MatchString(name) {
			name = strings.Replace(name, ".", "_", 1)
		}
		original[name] = types.MessageAttributeValue{DataType: a.DataType, StringValue: a.StringValue, BinaryValue: a.BinaryValue}
	}
	annotated := annotate(original, key, reason)
	// Without the attribute, a redrive gives the message a new key. A replay from the store doesn't.
	needsKey := key == aws.ToString(msg.MessageId)
	if needsKey && attributeText(annotated[HeaderID]) != key && broker.KeepInStore(ctx, errNoRoomForKey) == nil {
		return nil
	}
	in := &awssqs.SendMessageInput{QueueUrl: &queueURL, MessageBody: msg.Body, MessageAttributes: annotated}
	if isFIFO(queueURL) {
		// The key won't do for deduplication: two conflicting messages have the same one.
		id := aws.ToString(msg.MessageId)
		in.MessageDeduplicationId = &id
		in.MessageGroupId = new(cmp.Or(systemAttribute(msg, types.MessageSystemAttributeNameMessageGroupId), id))
	}
	_, err := q.client.SendMessage(ctx, in)
	if _, tooLarge := sizeLimit(err); tooLarge {
		if needsKey && broker.KeepInStore(ctx, errNoRoomForKey) == nil {
			return nil
		}
		in.MessageAttributes = original
		_, err = q.client.SendMessage(ctx, in)
	}
	if isInvalidMessage(err) {
		return broker.KeepInStore(ctx, err)
	}
	return err
}

// annotate adds the attributes of a dead letter as far as there is room, the most important first.
func annotate(original attributes, key, reason string) attributes {
	annotated := maps.Clone(original)
	// Only the attribute is the sender's id, never the MessageId. A letter that is rejected again has the id already.
	senderID := attributeText(original[HeaderID])
	if _, hasSenderID := original[HeaderSenderID]; !hasSenderID && key != "" && senderID != "" && senderID != key {
		if len(annotated) >= maxAttributes { // Key needs the sender's id, and finds the key again with it
			return annotated
		}
		annotated[HeaderSenderID] = newAttribute(senderID)
	}
	setIfRoom(annotated, HeaderID, key)
	setIfRoom(annotated, HeaderReason, broker.Reason(reason))
	return annotated
}

func setIfRoom(all attributes, name, value string) {
	_, replaces := all[name]
	if value != "" && (replaces || len(all) < maxAttributes) {
		all[name] = newAttribute(value)
	}
}

var errNotDecoded = ack.Safe(errors.New("sqs: the body does not fit its attribute " + HeaderEncoding))

// decodeLetter is the method of [ack.ReplaySource]. The envelope has the queue's URL as its subject, and the body as SQS has it.
func (q *queue) decodeLetter(e ack.Envelope) (ack.Message, error) {
	e, msg, hasOriginal := broker.CutOriginal[types.Message](e)
	if !hasOriginal {
		msg = types.Message{MessageId: &e.ID, MessageAttributes: attributes{}}
		for _, h := range e.Headers {
			msg.MessageAttributes[h.Name] = newAttribute(string(h.Value))
		}
	}
	msg.Body = new(string(e.Body))
	payload, isDecoded := decodeBody(msg)
	if !isDecoded {
		return ack.Message{}, errNotDecoded
	}
	m := broker.ReadEnvelope(e, nameOf(e.Subject))
	m.Payload = payload
	if isFIFO(e.Subject) {
		m.OrderKey = keyOfGroup(string(e.RoutingKey), msg)
	}
	m.KeyIsCustom = q.options.Key != nil
	if e.NeedsKey {
		msg.Body = new(string(payload))
		m.Key = q.keyOf(msg)
	}
	return m, nil
}
