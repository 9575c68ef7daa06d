package sqs_test

import (
	"bytes"
	"crypto/rand"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/brokers/sqs"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

func newPublication(owner, payload string) relay.Publication {
	return relay.Publication{
		ID: rand.Text(), Owner: owner,
		Effect: durable.Effect{ID: "announce", Kind: "placed", Payload: durable.Payload{SchemaVersion: 2, CodecVersion: 1, Bytes: []byte(payload)}},
	}
}

func TestOnlyWhatSQSRefusesIsEncoded(t *testing.T) {
	onBoth(t, func(s server) {
		q := s.newQueue(standard, nil)
		for payload, encoding := range map[string]string{
			`{"name":"Zoë <&> 😀"}` + "\r\n\t\uFFFD": "", "empty": "", " ": "",
			"": "empty", "\x00": "base64", "\x1b[0m": "base64", "\uFFFE": "base64", "\uFFFF": "base64", "\xff": "base64", "\xed\xa0\x80": "base64",
		} {
			dead := s.newQueue(standard, nil) // an earlier letter would return after its visibility timeout
			require.NoError(s, q.publisher().Publish(s.Context(), newPublication("owner", payload)))
			d := pulltest.Receive(s, q.sourceWith(dead))
			assert.Equal(s, payload, string(d.Message().Payload))
			require.NoError(s, d.Reject(s.Context(), "to see it as it was sent"))
			sent := dead.peek()
			assert.Equal(s, encoding, textsOf(sent)[sqs.HeaderEncoding], "%q", payload)
			assert.Equal(s, encoding == "", *sent.Body == payload, "%q", payload)
		}
	})
}

func TestAllAttributesFit(t *testing.T) {
	onBoth(t, func(s server) {
		q := s.newQueue(standard, nil)
		pub := newPublication(relay.OwnerOfKey("bell\a"), "\x00")
		pub.Trace = "fe" + traceparent[2:] + "-vendor=1" // as it is stored
		require.NoError(s, q.publisher().Publish(s.Context(), pub))
		assert.Equal(s, texts{
			sqs.HeaderID: pub.ID, sqs.HeaderOwner: pub.Owner, sqs.HeaderKey: "bell\a", sqs.HeaderEffect: "announce", sqs.HeaderKind: "placed",
			sqs.HeaderSchemaVersion: "2", sqs.HeaderCodecVersion: "1", sqs.HeaderEncoding: "base64",
			"traceparent": traceparent, "tracestate": "vendor=1",
		}, textsOf(q.peek()))
	})
}

func TestFIFOQueueDropsOnlyRepetitions(t *testing.T) {
	onBoth(t, func(s server) {
		q := s.newQueue(fifo, settings{"ContentBasedDeduplication": "true"})
		first := newPublication("owner", "same")
		for _, pub := range []relay.Publication{first, first, newPublication("owner", "same")} {
			require.NoError(s, q.publisher().Publish(s.Context(), pub))
		}
		assert.Equal(s, 2, q.size())
	})
}

func TestEveryOwnerHasAGroup(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(fifo, nil)
		for owner, group := range map[string]string{
			"order-42":               "order-42",
			"a b":                    "c8687a08aa5d6ed2044328fa6a697ab8e96dc34291e8c2034ae8c38e6fcc6d65",
			strings.Repeat("a", 128): strings.Repeat("a", 128),
			strings.Repeat("a", 129): "c12cb024a2e5551cca0e08fce8f1c5e314555cc3fef6329ee994a3db752166ae",
		} {
			require.NoError(s, q.publisher().Publish(s.Context(), newPublication(owner, "body")))
			assert.Equal(s, group, q.peek().Attributes["MessageGroupId"])
		}
	})
}

func TestSizeLimitCountsTheEncodingAndNotTheTrace(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, settings{"MaximumMessageSize": "2048"})
		pub := newPublication("owner", strings.Repeat("x", 1780))
		pub.Trace = traceparent
		require.NoError(s, q.publisher().Publish(s.Context(), pub))
		assert.NotContains(s, textsOf(q.peek()), "traceparent")

		pub.Effect.Payload.Bytes = bytes.Repeat([]byte{0}, 1780)
		err := q.publisher().Publish(s.Context(), pub)
		assert.True(s, runner.IsNever(err))
		var limit *countersign.LimitError
		require.ErrorAs(s, err, &limit)
		assert.EqualValues(s, 2048, limit.Limit)
		assert.Greater(s, limit.Actual, limit.Limit)
	})
}

func TestOnlyAHopelessEffectIsParked(t *testing.T) {
	onModel(t, func(s server) {
		q := s.newQueue(standard, nil)
		publisher := sqs.New(s.client, sqs.Options{})
		pub := newPublication("owner", "body")
		pub.Effect.Kind = "orders.placed"
		err := publisher.Publish(s.Context(), pub)
		assert.True(s, runner.IsNever(err))
		assert.ErrorContains(s, err, `Kind, the default for sqs.Options.Queue, is "orders.placed"`)

		pub.Effect.Kind = q.name()
		for _, code := range []string{"AccessDenied", "RequestThrottled", "KmsDisabled", "QueueDoesNotExist", "InvalidParameterValue"} {
			s.refuse("SendMessage", code)
			err := publisher.Publish(s.Context(), pub)
			require.Error(s, err, code)
			assert.False(s, runner.IsNever(err), code)
		}
		s.model.inject(faults{})
		require.NoError(s, publisher.Publish(s.Context(), pub))
		assert.Equal(s, 1, s.model.count("GetQueueUrl"))

		assert.ErrorIs(s, sqs.New(nil, sqs.Options{}).Publish(s.Context(), pub), countersign.ErrMalformed)
	})
}
