package brokertest_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokertest"
)

// The suite needs a way to publish and a source. Each further field of the Queue enables more cases.
func Example() {
	var t *testing.T // of your test

	// These three are your code for your broker.
	var createQueue func(t *testing.T, lease time.Duration) (name string)
	var publish func(ctx context.Context, queue, key string, payload []byte) error
	var newSource func(queue string) ack.Source

	brokertest.Run(t, brokertest.Harness{
		Lease: 2 * time.Second,
		NewWithLease: func(t *testing.T, lease time.Duration) brokertest.Queue {
			t.Helper()
			queue := createQueue(t, lease)
			return brokertest.Queue{
				Publish: func(ctx context.Context, key string, payload []byte) error { return publish(ctx, queue, key, payload) },
				Source:  func() ack.Source { return newSource(queue) },
			}
		},
	})
}
