package kafka_test

import (
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kgo"
)

func TestHandlerGetsTheKeyAndTheHeadersOfARecord(t *testing.T) {
	t.Parallel()
	o := fakeCluster(t).topic(t, 1)
	o.produce(&kgo.Record{Key: []byte{0xff, 0}, Headers: []kgo.RecordHeader{{Key: "via", Value: []byte("b")}, {Key: "null"}, {Key: "via", Value: []byte{0xff}}}})
	m := pulltest.HandleNext(t, o.source())
	assert.Equal(t, "\xff\x00", m.OrderKey)
	assert.Equal(t, ack.Headers{{Name: "via", Value: []byte("b")}, {Name: "null"}, {Name: "via", Value: []byte{0xff}}}, m.Headers)
}
