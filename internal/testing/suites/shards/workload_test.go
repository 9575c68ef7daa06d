//go:build unix

package shards

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

const (
	handlerName = "reserve-stock"
	triggerID   = "ship"
)

var payload = durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("lamp")}

func errorOf[T any](_ T, err error) error { return err }

// answer handles a message, and writes nothing else.
func answer(ctx context.Context, s *mongo.Store, m once.Message) error {
	m.Handler = handlerName
	return errorOf(once.Do(ctx, s, m, func(context.Context, *mongo.Tx) (bool, error) { return true, nil }))
}

// commit writes an event, an effect and a latest value of an owner.
func commit(ctx context.Context, s *mongo.Store, owner string, position int) error {
	id := fmt.Sprint(position)
	return errorOf(s.CommitOwner(ctx, durable.Commit{
		Owner: owner, Create: position == 0, ExpectedPosition: uint64(position), //nolint:gosec // not negative
		Inbox: durable.Inbox{ID: id, PublishedAt: time.Now()}, State: durable.Append(payload),
		Effects: []durable.Intent{{ID: id, Payload: payload}}, Latest: []durable.Latest{{Name: "last", Payload: payload}},
	}))
}

// register defines an event with a unique number, and a trigger.
func register(t *testing.T, s *mongo.Store, eventStore string) {
	t.Helper()
	ctx := t.Context()
	anything := []byte("true")
	unique := eventlog.Constraint{Name: "number", Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: "placed", Properties: []string{"number"}}}}
	require.NoError(t, errors.Join(
		errorOf(s.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: eventStore, Types: []eventlog.EventType{{ID: "placed", Schema: anything}}})),
		errorOf(s.RegisterConstraints(ctx, eventlog.RegisterConstraints{EventStore: eventStore, Constraints: []eventlog.Constraint{unique}})),
		errorOf(s.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: eventStore, Triggers: []trigger.Trigger{{ID: triggerID, Schema: anything}}})),
	))
}

func tenant(eventStore string, i int) countersign.Namespace {
	return countersign.Namespace{EventStore: eventStore, Name: fmt.Sprint("tenant-", i)}
}

func placed(id string) eventlog.Event {
	return eventlog.Event{Type: "placed", Source: id, Tags: []eventlog.Tag{{Value: id}}, Content: fmt.Appendf(nil, `{"number": %q}`, id)}
}

func appendWithReceipt(ctx context.Context, s *mongo.Store, in countersign.Namespace, id string) error {
	events := eventlog.AppendEvents{Sequence: eventlog.Log(in), Events: []eventlog.Event{placed(id)}}
	return errorOf(receipt.Append(ctx, s, receipt.AppendWithReceipt{AppendEvents: events, Occurrence: id, Effect: "place"}))
}

// recordJobs records jobs whose ids begin with a name.
func recordJobs(ctx context.Context, s *mongo.Store, in countersign.Namespace, name string, n int) error {
	req := occurrence.RecordOccurrences{Scope: in.Scope()}
	for i := range n {
		req.Records = append(req.Records, occurrence.Record{Trigger: triggerID, IdempotencyID: fmt.Sprint(name, i), Payload: []byte("1")})
	}
	recorded, err := s.RecordOccurrences(ctx, req)
	for _, r := range recorded {
		err = errors.Join(err, r.Err)
	}
	return err
}

func allowManyLeases(ctx context.Context, s *mongo.Store, in countersign.Namespace) error {
	return errorOf(s.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: in.Scope(), Trigger: triggerID, LiveLeases: 1000}))
}

// claimJob waits until it has one job.
func claimJob(ctx context.Context, s *mongo.Store, from countersign.Scope) (occurrence.Claimed, error) {
	claimed, err := s.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: from, Worker: "w", Lease: occurrence.MaxLease, Wait: 5 * time.Minute})
	if len(claimed) == 0 {
		return occurrence.Claimed{}, errors.Join(errors.New("no job was claimed"), err)
	}
	return claimed[0], nil
}

// publish claims the effects of some owners and settles them. It returns the number of owners.
func publish(ctx context.Context, s *mongo.Store, owners int) (int, error) {
	claimed, err := s.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r", Owners: owners, Lease: relay.MaxLease})
	for _, owner := range claimed {
		settle := relay.SettleEffects{Lease: owner.Lease}
		for _, p := range owner.Publications {
			settle.Results = append(settle.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
		}
		err = errors.Join(err, errorOf(s.SettleEffects(ctx, settle)))
	}
	return len(claimed), err
}
