package mongo_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver/topology"
)

func TestNewTransactionWaitsForThoseThatHaveBegun(t *testing.T) {
	tier.Slow(t)
	j := newJam(t)
	var hasBegun atomic.Bool
	result := make(chan error, 1)
	go func() {
		result <- handleMessage(t.Context(), j.Store, "new", func(context.Context, *mongo.Tx) error {
			hasBegun.Store(true)
			return nil
		})
	}()
	hasDecided := func() bool { return mongo.WaitingTransactions(j.Store) == 1 || hasBegun.Load() }
	require.Eventually(t, hasDecided, patience, time.Millisecond)
	assert.False(t, hasBegun.Load())
	j.release()
	require.NoError(t, <-result)
}

func TestExhaustedPoolIsBusyAndBlamesNoAddress(t *testing.T) {
	isTaken := make(chan struct{})
	isFree := make(chan struct{})
	w := &wire{send: func(command []byte) error {
		if named(command, "ping") {
			close(isTaken)
			<-isFree
		}
		return nil
	}}
	client := callersClient(t, server(t), func(o *options.ClientOptions) { w.dial(o.SetMaxPoolSize(1)) })
	var ping sync.WaitGroup
	defer ping.Wait()
	defer close(isFree)
	ping.Go(func() { assert.NoError(t, client.Ping(t.Context(), nil)) })
	<-isTaken

	// The store's own limit for a command ends in the same way, while the caller's context goes on.
	command, cancel := context.WithCancel(t.Context())
	go func() {
		awaitCheckOut()
		cancel()
	}()
	_, err := client.ListDatabaseNames(command, struct{}{})
	err = mongo.Wrap(t.Context(), err)
	require.ErrorAs(t, err, new(*store.BusyError))
	assert.NotErrorIs(t, err, context.Canceled)
	assert.NotContains(t, err.Error(), "rs.initiate")

	withoutConnections := topology.WaitQueueTimeoutError{Wrapped: context.Canceled}
	assert.ErrorAs(t, mongo.Wrap(t.Context(), withoutConnections), new(*store.UnavailableError), "a silent server")
}
