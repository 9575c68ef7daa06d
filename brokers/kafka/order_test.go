package kafka_test

import (
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

func withHeader(r *kgo.Record, name, value string) *kgo.Record {
	r.Headers = append(r.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
	return r
}

func accountOf(r *kgo.Record) string { return headerText(r, "account") }

func TestOptionOrderKeyReplacesTheKeyOfARecord(t *testing.T) {
	t.Parallel()
	o := fakeCluster(t).topic(t, 1)
	o.produce(
		withHeader(record("x", "a1"), "account", "a"), withHeader(record("y", "a2"), "account", "a"),
		withHeader(record("x", "b1"), "account", "b"), record("x", "free 1"), record("x", "free 2"))
	options := o.sourceOptions()
	options.OrderKey = accountOf
	s := kafka.Source(o.member(), options)
	open := []ack.Delivery{receive(t, s, "a1"), receive(t, s, "b1"), receive(t, s, "free 1"), receive(t, s, "free 2")}
	requireNothing(t, s)
	for _, d := range open {
		acknowledge(t, d)
	}
	o.awaitCommitted(1)
	acknowledge(t, receive(t, s, "a2"))

	o.produce(withHeader(record("x", "a3"), "account", "a"))
	acknowledge(t, receive(t, s, "a3"))
	o.awaitCommitted(6)
}

func TestHandlerAndReplayGetTheChosenOrderKey(t *testing.T) {
	t.Parallel()
	o := fakeCluster(t).topic(t, 1)
	o.produce(withHeader(record("x", "a1"), "account", "a"))
	options := o.sourceOptions()
	options.OrderKey = accountOf
	s := kafka.Source(o.member(), options)
	m := pulltest.HandleNext(t, s)
	assert.Equal(t, "a", m.OrderKey)

	replayed, err := s.(ack.ReplaySource).DecodeLetter(ack.Envelope{Subject: o.name, RoutingKey: []byte("x"), Headers: m.Headers})
	require.NoError(t, err)
	assert.Equal(t, "a", replayed.OrderKey)
}

func TestRecordsWithAnEmptyKeyOrOnlyTheHeaderKeepTheirOrder(t *testing.T) {
	t.Parallel()
	o := fakeCluster(t).topic(t, 1)
	o.produce(
		withHeader(record("", "header 1"), kafka.HeaderKey, "x"), withHeader(record("", "header 2"), kafka.HeaderKey, "x"),
		&kgo.Record{Key: []byte{}, Value: []byte("empty 1")}, &kgo.Record{Key: []byte{}, Value: []byte("empty 2")},
		record("", "free"))
	s := o.source()
	header, empty := receive(t, s, "header 1"), receive(t, s, "empty 1")
	receive(t, s, "free")
	acknowledge(t, empty)
	receive(t, s, "empty 2")
	acknowledge(t, header)
	receive(t, s, "header 2")
}
