package sqs_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"os"
	"path"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/aws/aws-sdk-go-v2/aws"
	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/sqs"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/stretchr/testify/require"
)

func TestMain(m *testing.M) {
	_ = os.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	m.Run()
}

// newClient returns a client with the SDK's defaults. transport can be nil.
func newClient(endpoint string, transport awssqs.HTTPClient) *awssqs.Client {
	credentials := func(context.Context) (aws.Credentials, error) {
		return aws.Credentials{AccessKeyID: "dummy", SecretAccessKey: "dummy"}, nil
	}
	return awssqs.New(awssqs.Options{Region: "test", BaseEndpoint: &endpoint, Credentials: aws.CredentialsProviderFunc(credentials), HTTPClient: transport})
}

// A server is the model or ElasticMQ.
type server struct {
	testing.TB
	client *awssqs.Client
	model  *model // nil for ElasticMQ
}

func modelServer(t testing.TB) server {
	m := newModel()
	t.Cleanup(m.running.Wait)
	return server{t, newClient(modelURL, m), m}
}

func elasticMQ(t testing.TB) server {
	return server{t, newClient(serverenv.SQS.Address(t), nil), nil}
}

// onModel runs a test in virtual time.
func onModel(t *testing.T, test func(s server)) {
	synctest.Test(t, func(t *testing.T) { test(modelServer(t)) })
}

// onBoth runs a test on the model in virtual time, and on ElasticMQ.
func onBoth(t *testing.T, test func(s server)) {
	t.Parallel()
	t.Run("model", func(t *testing.T) { onModel(t, test) })
	t.Run("elasticmq", func(t *testing.T) { test(elasticMQ(t)) })
}

type settings = map[string]string

// A queue is deleted when its test ends.
type queue struct {
	server
	url      string
	settings settings
}

const (
	standard = ""
	fifo     = ".fifo"
)

func (s server) newQueue(suffix string, attributes settings) *queue {
	q := &queue{server: s, url: rand.Text() + suffix, settings: settings{}}
	maps.Copy(q.settings, attributes)
	if suffix == fifo {
		q.settings["FifoQueue"] = "true"
	}
	require.NoError(s, q.create(s.Context()))
	s.Cleanup(func() { _ = q.delete(context.Background()) })
	return q
}

func (q *queue) name() string { return path.Base(q.url) }

func (q *queue) create(ctx context.Context) error {
	out, err := q.client.CreateQueue(ctx, &awssqs.CreateQueueInput{QueueName: new(q.name()), Attributes: q.settings})
	if err == nil {
		q.url = *out.QueueUrl
	}
	return err
}

func (q *queue) delete(ctx context.Context) error {
	_, err := q.client.DeleteQueue(ctx, &awssqs.DeleteQueueInput{QueueUrl: &q.url})
	return err
}

func (q *queue) attributes(ctx context.Context) (settings, error) {
	out, err := q.client.GetQueueAttributes(ctx, &awssqs.GetQueueAttributesInput{QueueUrl: &q.url, AttributeNames: []types.QueueAttributeName{"All"}})
	if err != nil {
		return nil, err
	}
	return out.Attributes, nil
}

func (q *queue) set(name, value string) {
	_, err := q.client.SetQueueAttributes(q.Context(), &awssqs.SetQueueAttributesInput{QueueUrl: &q.url, Attributes: settings{name: value}})
	require.NoError(q, err)
}

func (q *queue) redriveTo(dead *queue, maxReceiveCount int) {
	attributes, err := dead.attributes(q.Context())
	require.NoError(q, err)
	q.set("RedrivePolicy", fmt.Sprintf(`{"deadLetterTargetArn":%q,"maxReceiveCount":"%d"}`, attributes["QueueArn"], maxReceiveCount))
}

// sourceWith gives the queue a redrive policy whose limit no test reaches, and returns a source.
func (q *queue) sourceWith(dead *queue) ack.Source {
	q.redriveTo(dead, 1000)
	return q.source(sqs.SourceOptions{})
}

// backlog counts the messages that are not deleted.
func (q *queue) backlog(ctx context.Context) (int, error) {
	attributes, err := q.attributes(ctx)
	visible, _ := strconv.Atoi(attributes["ApproximateNumberOfMessages"])
	hidden, _ := strconv.Atoi(attributes["ApproximateNumberOfMessagesNotVisible"])
	return visible + hidden, err
}

func (q *queue) size() int {
	n, err := q.backlog(q.Context())
	require.NoError(q, err)
	return n
}

func (q *queue) awaitSize(want int) {
	q.Helper()
	pulltest.Await(q, fmt.Sprint(want, " messages in the queue"), func() bool { return q.size() == want })
}

type texts = map[string]string

// send sends as a program does that knows nothing of the library.
func (q *queue) send(ctx context.Context, group, body string, attributes texts) error {
	in := &awssqs.SendMessageInput{QueueUrl: &q.url, MessageBody: &body}
	for name, value := range attributes {
		if in.MessageAttributes == nil {
			in.MessageAttributes = map[string]types.MessageAttributeValue{}
		}
		in.MessageAttributes[name] = types.MessageAttributeValue{DataType: new("String"), StringValue: &value}
	}
	if group != "" {
		in.MessageGroupId = &group
	}
	if strings.HasSuffix(q.url, fifo) {
		in.MessageDeduplicationId = new(rand.Text())
	}
	_, err := q.client.SendMessage(ctx, in)
	return err
}

// sendKeys sends messages whose body is their key.
func (q *queue) sendKeys(group string, keys ...string) {
	for _, key := range keys {
		require.NoError(q, q.send(q.Context(), group, key, texts{sqs.HeaderID: key}))
	}
}

// peek receives one message with the client alone.
func (q *queue) peek() types.Message {
	q.Helper()
	var messages []types.Message
	pulltest.Await(q, "a message", func() bool {
		out, err := q.client.ReceiveMessage(q.Context(), &awssqs.ReceiveMessageInput{
			QueueUrl: &q.url, MessageAttributeNames: []string{"All"}, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"},
		})
		require.NoError(q, err)
		messages = out.Messages
		return len(messages) > 0
	})
	return messages[0]
}

func textsOf(msg types.Message) texts {
	all := texts{}
	for name, a := range msg.MessageAttributes {
		all[name] = aws.ToString(a.StringValue) + string(a.BinaryValue)
	}
	return all
}

var dropRejected = sqs.SourceOptions{DropRejected: true}

func (q *queue) source(o sqs.SourceOptions) ack.Source { return sqs.Source(q.client, q.url, o) }
