package kafka

import (
	"context"
	"errors"
	"regexp"

	"github.com/countersign/countersign"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// option returns the value of one of the client's options.
func option[T any](c *client, name any) T {
	value, _ := c.OptValue(name).(T)
	return value
}

// problems collects unsafe settings, so that the user learns of all at once.
type problems []error

func (p *problems) addIf(found bool, setting, reason string) {
	if found {
		*p = append(*p, &countersign.MalformedError{Field: setting, Reason: reason})
	}
}

// checkSource refuses settings of the client with which a source could lose a message.
func checkSource(c *client) error {
	var p problems
	p.addIf(option[string](c, kgo.ConsumerGroup) == "", "client's kgo.ConsumerGroup", "is not set, so no offset can be committed: pass kgo.ConsumerGroup with a name to kgo.NewClient")
	p.addIf(!option[bool](c, kgo.DisableAutoCommit), "client's kgo.DisableAutoCommit",
		"is not set, so the client commits records that nobody has handled: pass kgo.DisableAutoCommit() to kgo.NewClient")
	p.addIf(option[int8](c, kgo.FetchIsolationLevel) == 0, "client's kgo.FetchIsolationLevel",
		"is ReadUncommitted, which delivers the records of aborted transactions: use kgo.ReadCommitted()")
	p.addIf(followsEnd(option[kgo.Offset](c, kgo.ConsumeStartOffset)), "client's kgo.ConsumeStartOffset",
		"depends on the end of a partition, so each start before its first commit skips records: use AtStart, or AfterMilli with a fixed time")
	reset := option[kgo.Offset](c, kgo.ConsumeResetOffset)
	p.addIf(followsEnd(reset) && reset != kgo.NoResetOffset(), "client's kgo.ConsumeResetOffset",
		"depends on the end of a partition, so it skips records that the broker still has: leave it out")
	topics := c.topics()
	p.addIf(len(topics) == 0 && !option[bool](c, kgo.ConsumeRegex), "client's kgo.ConsumeTopics", "is not set: pass kgo.ConsumeTopics with your topics to kgo.NewClient")
	return errors.Join(p...)
}

// followsEnd reports whether an offset is at the end of a partition, or relative to it.
func followsEnd(o kgo.Offset) bool {
	at := o.EpochOffset().Offset
	return at == kgo.NewOffset().AtEnd().EpochOffset().Offset || at == kgo.LookbackOffset(1).EpochOffset().Offset
}

// checkProducer refuses settings with which a record can be lost, stay unsent, or go to another topic.
func checkProducer(c *client) error {
	var p problems
	p.addIf(option[kgo.Acks](c, kgo.RequiredAcks) != kgo.AllISRAcks(), "client's kgo.RequiredAcks",
		"is not AllISRAcks, so a record can be lost after it was reported as written: leave it out")
	p.addIf(option[string](c, kgo.TransactionalID) != "", "client's kgo.TransactionalID", "is set, but records are written outside of transactions: use a client without it")
	p.addIf(option[bool](c, kgo.ManualFlushing), "client's kgo.ManualFlushing", "is set, so no record would be sent: leave it out")
	p.addIf(option[bool](c, kgo.DefaultProduceTopicAlways), "client's kgo.DefaultProduceTopicAlways", "is set, so records would go to the wrong topic: leave it out")
	return errors.Join(p...)
}

// checkPublisher also refuses a partitioner that spreads the records of one key.
func checkPublisher(c *client) error {
	p := problems{checkProducer(c)}
	keyed := &kgo.Record{Topic: "topic", Key: []byte("key")}
	isConsistent := option[kgo.Partitioner](c, kgo.RecordPartitioner).ForTopic(keyed.Topic).RequiresConsistency(keyed)
	p.addIf(!isConsistent, "client's kgo.RecordPartitioner", "ignores keys, so their records would lose their order: leave it out")
	return errors.Join(p...)
}

// missingTopics returns the consumed topics that the broker doesn't have. The client waits for them in silence.
func (c *client) missingTopics(ctx context.Context) (missing []string) {
	request := kmsg.NewPtrMetadataRequest()
	for _, name := range c.GetConsumeTopics() {
		topic := kmsg.NewMetadataRequestTopic()
		topic.Topic = &name
		request.Topics = append(request.Topics, topic)
	}
	if len(request.Topics) == 0 {
		return nil // the request would ask for all
	}
	response, err := request.RequestWith(ctx, c)
	if err != nil {
		return nil
	}
	for _, topic := range response.Topics {
		if topic.ErrorCode == kerr.UnknownTopicOrPartition.Code && topic.Topic != nil {
			missing = append(missing, *topic.Topic)
		}
	}
	return missing
}

// topicSetting asks the broker for a setting of a topic. It is empty if the broker doesn't have it.
func (c *client) topicSetting(ctx context.Context, topic, name string) (string, error) {
	resource := kmsg.NewDescribeConfigsRequestResource()
	resource.ResourceType = kmsg.ConfigResourceTypeTopic
	resource.ResourceName = topic
	resource.ConfigNames = []string{name}
	request := kmsg.NewPtrDescribeConfigsRequest()
	request.Resources = append(request.Resources, resource)
	response, err := request.RequestWith(ctx, c)
	if err != nil {
		return "", c.unlessUnsupported(ctx, err)
	}
	for _, described := range response.Resources {
		if err := kerr.ErrorForCode(described.ErrorCode); err != nil {
			return "", err
		}
		for _, setting := range described.Configs {
			if setting.Name == name && setting.Value != nil {
				return *setting.Value, nil
			}
		}
	}
	return "", nil
}

// unlessUnsupported returns nil for the error of a request if the broker answers others. Some
// services that speak Kafka's protocol don't describe their topics.
func (c *client) unlessUnsupported(ctx context.Context, err error) error {
	if c.Ping(ctx) == nil {
		return nil
	}
	return err
}

var topicName = regexp.MustCompile(`^[a-zA-Z0-9._-]{1,249}$`)

func isTopicName(name string) bool { return name != "." && name != ".." && topicName.MatchString(name) }
