// Package scenario writes and reads records of every kind that release 72a88a7 had. It compiles
// against that release and against the current code. Unexpected errors are panics.
package scenario

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
)

// Prefix begins the names of tables and collections.
const Prefix = "app_"

// LongHistory is the number of events and of pending effects of the owner "long". Its records fill more than a page.
const LongHistory = 500

var (
	Shop     = eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})
	Outdated = eventlog.Sequence{Namespace: Shop.Namespace, Name: "outdated"} // its index lacks the last change of a constraint
	Dropped  = eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "dropped"})
	Mailer   = eventlog.ObserverKey{Sequence: Shop, Name: "mailer"}

	early = eventlog.ObserverKey{Sequence: eventlog.Sequence{Namespace: Shop.Namespace, Name: "empty"}, Name: "early"}
	tags  = []eventlog.Tag{{Value: "12:plain"}, {Name: "größe", Value: `4\2:ü`}, {Name: "empty"}}
)

// Must returns the value, or panics.
func Must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func errorOf[T any](_ T, err error) error { return err }

func payload(text string) durable.Payload {
	return durable.Payload{SchemaVersion: 3, CodecVersion: 2, Bytes: []byte(text)}
}

// Message is the commit of an owner's message n, with one event and one effect.
func Message(owner string, n uint64) durable.Commit {
	return durable.Commit{
		Owner: owner, ExpectedPosition: n, Fence: 7,
		Inbox:   durable.Inbox{ID: fmt.Sprint("message-", n), Fingerprint: bytes.Repeat([]byte{0}, int(n%3))},
		State:   durable.Append(payload(fmt.Sprint("\x00\xff", n))),
		Effects: []durable.Intent{{ID: fmt.Sprint("effect-", n), Payload: payload("")}},
	}
}

// Register appends an event that claims an address.
func Register(to eventlog.Sequence, source, email string) eventlog.AppendEvents {
	content := fmt.Appendf(nil, `{"email": %q}`, email)
	return eventlog.AppendEvents{Sequence: to, Events: []eventlog.Event{{Type: "registered", Source: source, Content: content}}}
}

// Constraint registers a constraint on addresses.
func Constraint(name string, ignoreCase bool) eventlog.RegisterConstraints {
	return eventlog.RegisterConstraints{EventStore: "shop", Constraints: []eventlog.Constraint{{
		Name: name, Kind: eventlog.UniqueValue, IgnoreCase: ignoreCase, Covers: []eventlog.Covered{{Type: "registered", Properties: []string{"email"}}},
	}}}
}

// Effect records an effect without events.
func Effect(in eventlog.Sequence, name string, reasons ...string) receipt.RecordEffect {
	key := receipt.Key{Namespace: in.Namespace, Occurrence: "job", Effect: name}
	return receipt.RecordEffect{Effect: receipt.Effect{Key: key, Epoch: 4}, Reasons: reasons}
}

func eventType(eventStore string, generation uint32) eventlog.RegisterEventTypes {
	return eventlog.RegisterEventTypes{EventStore: eventStore, Types: []eventlog.EventType{
		{ID: "registered", Generation: generation, Schema: []byte(`{"type": "object", "required": ["email"]}`)},
	}}
}

func ending(owner, effect string, outcome durable.Outcome) durable.RecordReceipt {
	return durable.RecordReceipt{Owner: owner, Fence: 7, Receipt: durable.TerminalReceipt{ID: "of-" + effect, EffectID: effect, Outcome: outcome, Payload: payload("ok")}}
}

// Fill writes the records.
func Fill(ctx context.Context, db store.Backend) {
	fillOwners(ctx, db)
	fillLog(ctx, db)
	fillObservers(ctx, db)
}

func fillOwners(ctx context.Context, db store.Backend) {
	for _, owner := range []string{"order", "order/idle", "long"} {
		Must(db.CreateOwner(ctx, durable.CreateOwner{Owner: owner, Mode: durable.EventHistory, Fence: 7}))
	}
	for n := range uint64(4) {
		Must(db.CommitOwner(ctx, Message("order", n)))
	}
	Must(db.RecordReceipt(ctx, ending("order", "effect-0", durable.Applied)))
	Must(db.RecordReceipt(ctx, ending("order", "effect-2", durable.Rejected)))

	Must(db.CreateOwner(ctx, durable.CreateOwner{Owner: "zähler", Mode: durable.Snapshot, Fence: 7}))
	snapshot := Message("zähler", 0)
	snapshot.State = durable.Replace(payload("state"))
	Must(db.CommitOwner(ctx, snapshot))
	Must(db.AdvanceFence(ctx, durable.AdvanceFence{Owner: "zähler", Fence: countersign.MaxInteger}))

	long := Message("long", 0)
	for n := uint64(1); n < LongHistory; n++ {
		next := Message("long", n)
		long.State.AppendEvents = append(long.State.AppendEvents, next.State.AppendEvents...)
		long.Effects = append(long.Effects, next.Effects...)
	}
	Must(db.CommitOwner(ctx, long))
}

func fillLog(ctx context.Context, db store.Backend) {
	Must(db.RegisterEventTypes(ctx, eventType("shop", 1)))
	Must(db.RegisterConstraints(ctx, Constraint("removed", false)))
	Must(db.RegisterConstraints(ctx, Constraint("email", false)))
	Must(db.AppendEvents(ctx, Register(Outdated, "ann", "Ann@example.com")))
	Must(db.RegisterConstraints(ctx, Constraint("email", true)))
	Must(db.RegisterConstraints(ctx, eventlog.RegisterConstraints{EventStore: "shop", Remove: []string{"removed"}}))
	Must(db.RegisterEventTypes(ctx, eventType("shop", 2)))

	Must(db.AppendEvents(ctx, Register(Shop, "ann", "Ann@example.com")))
	full := eventlog.AppendEvents{Sequence: Shop, Events: []eventlog.Event{{
		Type: "registered", Generation: 2, Source: "bob", SourceType: "user", StreamType: "team", StreamID: "red", Subject: "person", Tags: tags,
		Content: []byte(`{"email": "bob@example.com"}`), Occurred: time.UnixMicro(1234567), CorrelationID: "flow", CausationID: "cause", CausedBy: "admin",
	}}}
	Must(db.AppendWithReceipt(ctx, receipt.AppendWithReceipt{AppendEvents: full, Occurrence: "job", Effect: "appended", Epoch: 2, Response: []byte(`{"n": 1}`)}))
	Must(db.RecordEffect(ctx, Effect(Shop, "no events")))
	Must(db.RecordEffect(ctx, Effect(Shop, "refused", "too late", "too dear")))

	Must(db.AppendEvents(ctx, Register(Dropped, "gone", "gone@example.com")))
	Must(db.DropNamespace(ctx, Dropped.Namespace))
	Must(db.AppendEvents(ctx, Register(Dropped, "back", "back@example.com")))
	Must(db.RecordEffect(ctx, Effect(Dropped, "no events")))
}

func fillObservers(ctx context.Context, db store.Backend) {
	Must(db.ClaimObserver(ctx, eventlog.ClaimObserver{Key: early, Holder: "runner"}))
	Must(db.ReplayObserver(ctx, eventlog.ReplayObserver{Key: early}))
	state := Must(db.ClaimObserver(ctx, eventlog.ClaimObserver{Key: Mailer, Holder: "runner"}))
	for range eventlog.MaxRetries + 1 {
		Must(db.SaveObserver(ctx, eventlog.SaveObserver{Key: Mailer, Fence: state.Fence, Next: 2, Partitions: []eventlog.PartitionProgress{
			{Source: "ann", Failed: true, Error: "no mailbox"}, {Source: "bob", From: 1, Failed: true, Error: "full"},
		}}))
	}
	Must(db.RetryPartition(ctx, eventlog.RetryPartition{Key: Mailer, Source: "bob", Operator: "eve"}))
}

// Read returns all that Fill has written, in JSON.
func Read(ctx context.Context, db store.Backend) []byte {
	all := map[string]any{"definitions": Must(db.ReadDefinitions(ctx, "shop"))}
	for _, owner := range []string{"order", "order/idle", "long", "zähler"} {
		all[owner] = Must(db.LoadOwner(ctx, durable.LoadOwner{Owner: owner}))
	}
	filters := []eventlog.Filter{
		{}, {Source: "bob"}, {SourceType: "user"}, {StreamType: "team"}, {StreamID: "red"}, {EventTypes: []string{"registered"}},
		{Tags: tags[:1]}, {Tags: tags[1:2]}, {Tags: tags[2:]},
	}
	for i, sequence := range []eventlog.Sequence{Shop, Outdated, Dropped, early.Sequence} {
		for j, filter := range filters {
			all[fmt.Sprint("events ", i, j)] = Must(db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: sequence, Filter: filter}))
		}
		all[fmt.Sprint("tail ", i)] = Must(db.ReadTail(ctx, eventlog.ReadTail{Sequence: sequence}))
		all[fmt.Sprint("receipts ", i)] = Must(db.ListReceipts(ctx, receipt.ListReceipts{Namespace: sequence.Namespace, Occurrences: []string{"job"}}))
	}
	for _, key := range []eventlog.ObserverKey{Mailer, early} {
		state := Must(db.ReadObserver(ctx, key))
		state.Now = time.Time{}
		all[key.Name] = []any{state, Must(db.ReadPartitions(ctx, eventlog.ReadPartitions{Key: key}))}
	}
	return Must(json.Marshal(all))
}

// TryWrites makes each kind of write on a filled store, and returns the errors by the kind.
func TryWrites(ctx context.Context, db store.Backend) map[string]error {
	fresh := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "new"})
	state, _ := db.ReadObserver(ctx, Mailer)
	return map[string]error{
		"create":       errorOf(db.CreateOwner(ctx, durable.CreateOwner{Owner: "new", Mode: durable.Snapshot})),
		"commit":       errorOf(db.CommitOwner(ctx, Message("order", 4))),
		"receipt":      errorOf(db.RecordReceipt(ctx, ending("order", "effect-1", durable.Applied))),
		"fence":        errorOf(db.AdvanceFence(ctx, durable.AdvanceFence{Owner: "order", Fence: 8})),
		"append":       errorOf(db.AppendEvents(ctx, Register(Shop, "cy", "cy@example.com"))),
		"index":        errorOf(db.AppendEvents(ctx, Register(Outdated, "cy", "cy@example.com"))),
		"new sequence": errorOf(db.AppendEvents(ctx, Register(fresh, "cy", "cy@example.com"))),
		"event type":   errorOf(db.RegisterEventTypes(ctx, eventType("shop", 3))),
		"event store":  errorOf(db.RegisterEventTypes(ctx, eventType("new", 1))),
		"constraint":   errorOf(db.RegisterConstraints(ctx, Constraint("new", false))),
		"effect":       errorOf(db.RecordEffect(ctx, Effect(Shop, "new"))),
		"save":         errorOf(db.SaveObserver(ctx, eventlog.SaveObserver{Key: Mailer, Fence: state.Fence, Next: 2})),
		"claim":        errorOf(db.ClaimObserver(ctx, eventlog.ClaimObserver{Key: Mailer, Holder: "runner"})),
		"new observer": errorOf(db.ClaimObserver(ctx, eventlog.ClaimObserver{Key: eventlog.ObserverKey{Sequence: fresh, Name: "new"}, Holder: "runner"})),
		"retry":        errorOf(db.RetryPartition(ctx, eventlog.RetryPartition{Key: Mailer, Source: "ann", Operator: "eve"})),
		"replay":       errorOf(db.ReplayObserver(ctx, eventlog.ReplayObserver{Key: Mailer})),
		"drop":         errorOf(db.DropNamespace(ctx, Dropped.Namespace)),
		"drop in a transaction": db.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
			return errorOf(tx.DropNamespace(ctx, Shop.Namespace))
		}),
	}
}
