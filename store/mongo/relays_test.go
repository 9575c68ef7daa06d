package mongo_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/event"
)

// rivalClaims first tries each claim without waiting, because one that can wait does not report a busy store.
type rivalClaims struct {
	*mongo.Store
	t *testing.T
}

func (s rivalClaims) ClaimEffects(ctx context.Context, req relay.ClaimEffects) ([]relay.Claimed, error) {
	wait := req.Wait
	req.Wait = 0
	claimed, err := s.Store.ClaimEffects(ctx, req)
	if err == nil && len(claimed) == 0 {
		req.Wait = wait
		claimed, err = s.Store.ClaimEffects(ctx, req)
	}
	if ctx.Err() == nil {
		assert.NoError(s.t, err)
	}
	return claimed, err
}

func TestFourRelaysShareABacklogWithFewCommands(t *testing.T) {
	tier.Slow(t)
	t.Run("direct", func(t *testing.T) { testFourRelays(t, func(s *mongo.Store) relay.Store { return s }) })
	t.Run("no claim is busy", func(t *testing.T) {
		testFourRelays(t, func(s *mongo.Store) relay.Store { return rivalClaims{s, t} })
	})
}

func testFourRelays(t *testing.T, wrap func(*mongo.Store) relay.Store) {
	t.Helper()
	const messages = 1_000
	o := podOptions(t)
	o.BusyTimeout = 0
	var pods [4]*pod
	for i := range pods {
		pods[i] = newPod(t, server(t), o)
		mongo.KeepTickets(pods[i].Store) // or the count would depend on the speed of the machine
	}
	backlog := make([]relay.Message, messages)
	for i := range backlog {
		backlog[i] = relay.Message{Kind: "placed", Key: fmt.Sprint("order-", i)}
	}
	require.NoError(t, relay.Send(t.Context(), pods[0].Store, backlog...))

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var commands, published atomic.Int64
	publish := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		assert.False(t, p.Repeated)
		if published.Add(1) == messages {
			stop()
		}
		return nil
	})
	var running sync.WaitGroup
	for _, p := range pods {
		p.onCommand(func(*event.CommandStartedEvent) { commands.Add(1) })
		running.Go(func() {
			assert.ErrorIs(t, relay.New(wrap(p.Store), publish, relay.Options{}).Run(ctx), context.Canceled)
		})
	}
	running.Wait()
	assert.LessOrEqual(t, float64(commands.Load())/messages, 1.2, "commands for a message")
}
