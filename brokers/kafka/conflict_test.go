package kafka_test

import (
	"context"
	"sync"
	"testing"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

func TestConflictNamesCopiedHeadersAndTheCure(t *testing.T) {
	t.Parallel()
	o := sharedTopic{fakeCluster(t).topic(t, 1)}
	o.Publish("basket-1", []byte("tea"))
	o.Publish("basket-1", []byte("milk"))
	var log pulltest.Log
	db, source := memory.New(), o.Source("packing", brokerrun.DefaultKey)
	pack := func(context.Context, *memory.Tx, ack.Message) (bool, error) { return true, nil }
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() {
		assert.ErrorIs(t, ack.Once(ctx, source, db, "packing", pack, ack.Options{Logger: log.Logger()}), context.Canceled)
	})
	pulltest.Await(t, "the conflict", func() bool { return log.Count("refusal=conflict") > 0 })
	assert.Positive(t, log.Count("Kafka Streams"))
	assert.Positive(t, log.Count("let SourceOptions.Key return"))
}
