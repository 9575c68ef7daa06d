package memory_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/internal/group"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A singleMessage is a source with one delivery, and that delivery.
type singleMessage struct {
	ack.Delivery
	isTaken bool
}

func (*singleMessage) Confirms() bool                    { return true }
func (*singleMessage) Message() ack.Message              { return ack.Message{ID: "a", Key: "a", ReceiveCount: 1} }
func (*singleMessage) Ack(context.Context) (bool, error) { return true, nil }

func (m *singleMessage) Receive(ctx context.Context) (ack.Delivery, error) {
	if m.isTaken {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	m.isTaken = true
	return m, nil
}

// A noteLane is called with the context that a handler gets.
type noteLane func(ctx context.Context)

func runOnce(ctx context.Context, db *memory.Store, note noteLane) error {
	return ack.Once(ctx, &singleMessage{}, db, "orders", func(ctx context.Context, _ *memory.Tx, _ ack.Message) (int, error) {
		note(ctx)
		return 0, nil
	}, ack.Options{})
}

func runGate(ctx context.Context, db *memory.Store, note noteLane) error {
	gate, err := ack.NewGate(db, ack.Contract{
		Version: 1, OperationScope: "orders", RequiredEffect: "a row", Effect: ack.LocalAtomic, EvidenceSource: "the table",
		Confirms: true, Retry: ack.RetryPolicy{AttemptLimit: 1},
		Retention: ack.Retention{Redelivery: time.Hour, Evidence: 24 * time.Hour},
	}, ack.Options{})
	if err != nil {
		return err
	}
	return gate.Run(ctx, &singleMessage{}, ack.Atomic(db, func(ctx context.Context, _ *memory.Tx, _ *ack.Attempt) (ack.Evidence, error) {
		note(ctx)
		return ack.Evidence{ID: "row"}, nil
	}))
}

func runObserver(ctx context.Context, db *memory.Store, note noteLane) error {
	types := []eventlog.EventType{{ID: "placed", Schema: []byte("true")}}
	if _, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: types}); err != nil {
		return err
	}
	orders := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "europe"})
	events := []eventlog.Event{{Type: "placed", Source: "order-1", Content: []byte("{}")}}
	if _, err := eventlog.NewClient(db, orders).AppendMany(ctx, events); err != nil {
		return err
	}
	observer, err := eventlog.NewObserver(db, func(ctx context.Context, _ eventlog.Delivery) error {
		note(ctx)
		return nil
	}, eventlog.ObserverOptions{Name: "mail", Sequence: orders})
	if err != nil {
		return err
	}
	return observer.Run(ctx)
}

func runRelay(ctx context.Context, db *memory.Store, note noteLane) error {
	if err := relay.Send(ctx, db, relay.Message{Kind: "placed"}); err != nil {
		return err
	}
	return relay.New(db, relay.PublisherFunc(func(ctx context.Context, _ relay.Publication) error {
		note(ctx)
		return nil
	}), relay.Options{}).Run(ctx)
}

func runRequest(ctx context.Context, db *memory.Store, note noteLane) error {
	_, err := once.Do(ctx, db, once.Message{Handler: "orders", ID: "a"}, func(ctx context.Context, _ *memory.Tx) (int, error) {
		note(ctx)
		return 0, nil
	})
	return err
}

func TestLanesOfHandlers(t *testing.T) {
	for name, test := range map[string]struct {
		run  func(context.Context, *memory.Store, noteLane) error
		want group.Lane
	}{
		"ack.Once": {runOnce, group.RunnerLane},
		"gate":     {runGate, group.RunnerLane},
		"observer": {runObserver, group.RunnerLane},
		"relay":    {runRelay, group.RunnerLane},
		"once.Do":  {runRequest, group.RequestLane},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				defer db.Close()
				ctx, stop := context.WithCancel(t.Context())
				var lanes []group.Lane
				var err error
				var running sync.WaitGroup
				running.Go(func() {
					err = test.run(ctx, db, func(ctx context.Context) { lanes = append(lanes, group.LaneOf(ctx)) })
				})
				synctest.Wait()
				stop()
				running.Wait()
				require.NotEmpty(t, lanes, err)
				assert.Equal(t, test.want, lanes[0])
			})
		})
	}
}
