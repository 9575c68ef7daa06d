package sample

import (
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/trigger"
)

// FirstFence is the fence with which the cases create owners. It is neither the smallest nor the
// greatest, so that cases can use fences on both sides.
const FirstFence = 7

// Payload returns a payload. Its two versions differ, so that a test notices if a store swaps them.
func Payload(s string) durable.Payload {
	return durable.Payload{SchemaVersion: 3, CodecVersion: 2, Bytes: []byte(s)}
}

// StateOf returns a state change that fits the mode. A snapshot has the last text.
func StateOf(mode durable.Mode, texts ...string) durable.StateChange {
	if mode == durable.Snapshot {
		return durable.Replace(Payload(texts[len(texts)-1]))
	}
	var events []durable.Payload
	for _, t := range texts {
		events = append(events, Payload(t))
	}
	return durable.Append(events...)
}

// Intents returns an effect intent for each id.
func Intents(ids ...string) []durable.Intent {
	var all []durable.Intent
	for _, id := range ids {
		all = append(all, durable.Intent{ID: id, Payload: Payload("do " + id), Kind: "mail", NotBefore: time.Date(2030, 1, 2, 3, 4, 5, 6_999, time.UTC)})
	}
	return all
}

// Applied returns a receipt which says that the effect was applied.
func Applied(id, effect string) durable.TerminalReceipt {
	return durable.TerminalReceipt{ID: id, EffectID: effect, Outcome: durable.Applied, Payload: Payload("done " + effect)}
}

// The names that the cases of the event log use.
var (
	Shop   = countersign.Namespace{EventStore: "shop", Name: "eu"}
	Orders = eventlog.Sequence{Namespace: Shop, Name: "orders"}
	Mailer = eventlog.ObserverKey{Sequence: Orders, Name: "mailer"}
)

// The event types that the cases register.
const (
	Noted   = "noted"   // any JSON
	Opened  = "opened"  // an object that must have a name, of at least one letter
	Renamed = "renamed" // any JSON
	Closed  = "closed"  // any JSON
)

// StandardTypes define the event types above.
var StandardTypes = []eventlog.EventType{
	{ID: Noted, Schema: []byte(`true`)}, {ID: Opened, Generation: 2, Schema: []byte(`true`)}, {ID: Renamed, Schema: []byte(`true`)}, {ID: Closed, Schema: []byte(`true`)},
	{ID: Opened, Schema: []byte(`{"type":"object","required":["name"],"properties":{"name":{"type":"string","minLength":1},"age":{"type":"integer","minimum":0}}}`)},
}

// Event returns an event with only the fields that it must have.
func Event(typ, source, content string) eventlog.Event {
	return eventlog.Event{Type: typ, Source: source, Content: []byte(content)}
}

// Notes returns n small events.
func Notes(n int) []eventlog.Event {
	all := make([]eventlog.Event, n)
	for i := range all {
		all[i] = Event(Noted, fmt.Sprintf("source-%d", i%7), fmt.Sprintf(`{"n":%d}`, i))
	}
	return all
}

// FullEvent returns an event with all fields set.
func FullEvent(mark string) eventlog.Event {
	return eventlog.Event{
		Type: Noted, Generation: 1, Source: "source " + mark, SourceType: "source type " + mark, StreamType: "stream type " + mark, StreamID: "stream id " + mark,
		Subject: "subject " + mark, Tags: []eventlog.Tag{{Value: "plain " + mark}, {Name: "name", Value: "value " + mark}}, Content: []byte(`{"mark": "` + mark + `"}`),
		Occurred: time.Date(2020, 2, 3, 4, 5, 6, 7_891, time.UTC), CorrelationID: "correlation " + mark, CausationID: "causation " + mark, CausedBy: "caused by " + mark,
	}
}

// AppendOf returns an append to the sequence "orders".
func AppendOf(events ...eventlog.Event) eventlog.AppendEvents {
	return eventlog.AppendEvents{Sequence: Orders, Events: events}
}

// Effect returns an append to the sequence "orders" with a receipt.
func Effect(occurrence string, events ...eventlog.Event) receipt.AppendWithReceipt {
	return receipt.AppendWithReceipt{
		AppendEvents: AppendOf(events...), Occurrence: occurrence, Effect: "effect", Epoch: 7, Response: []byte(`{"of": "` + occurrence + `"}`),
	}
}

// Refusal returns a request that records a refused effect.
func Refusal(occurrence string, reasons ...string) receipt.RecordEffect {
	key := receipt.Key{Namespace: Shop, Occurrence: occurrence, Effect: "effect"}
	return receipt.RecordEffect{Effect: receipt.Effect{Key: key, Epoch: 3}, Reasons: reasons, Response: []byte(`"refused"`)}
}

// UniqueName returns a constraint: the name in opened and renamed events must be unique.
func UniqueName(name string) eventlog.Constraint {
	return eventlog.Constraint{
		Name: name, Kind: eventlog.UniqueValue, RemovedBy: []string{Closed},
		Covers: []eventlog.Covered{{Type: Opened, Properties: []string{"name"}}, {Type: Renamed, Properties: []string{"name"}}},
	}
}

// Register returns a request that registers event types in the event store of [Shop].
func Register(types ...eventlog.EventType) eventlog.RegisterEventTypes {
	return eventlog.RegisterEventTypes{EventStore: Shop.EventStore, Types: types}
}

// Constrain returns a request that registers constraints in the event store of [Shop].
func Constrain(all ...eventlog.Constraint) eventlog.RegisterConstraints {
	return eventlog.RegisterConstraints{EventStore: Shop.EventStore, Constraints: all}
}

// Failure returns the progress of a partition that fails at an event.
func Failure(source string, from uint64) eventlog.PartitionProgress {
	return eventlog.PartitionProgress{Source: source, From: from, Error: "it fails", Failed: true}
}

const Day = 24 * time.Hour

const Year = 365 * Day

// Century takes a case's clock, which begins in 1970, to a time that a signed 32-bit column can't hold in any unit.
const Century = 100 * Year

// PayloadOf returns a payload for cases that don't look at its versions.
func PayloadOf(text string) durable.Payload {
	return durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(text)}
}

// LedgerTerms are the terms of [Admission].
var LedgerTerms = ack.Terms{Version: 1, Effect: ack.ExternalWithKey, AttemptLimit: 2, Lease: time.Minute, ProviderWindow: 3 * time.Minute, KeepFor: 24 * time.Hour}

// Admission returns a request that admits a message with this content.
func Admission(key string, version uint32, content string) ack.AdmitDelivery {
	return ack.AdmitDelivery{Key: key, Fingerprints: []ack.Fingerprint{ack.FingerprintOf(version, content)}, Delivery: "delivery", Terms: LedgerTerms}
}

// Queue is the scope of the cases' jobs.
var Queue = countersign.Application(Shop.EventStore)

// RegisterTriggers returns a request for the event store of [Shop].
func RegisterTriggers(all ...trigger.Trigger) trigger.RegisterTriggers {
	return trigger.RegisterTriggers{EventStore: Shop.EventStore, Triggers: all}
}

// AnyPayload returns a trigger that accepts any JSON.
func AnyPayload(id string) trigger.Trigger { return trigger.Trigger{ID: id, Schema: []byte(`true`)} }

// WorkOf returns a request that records work, one piece for each id.
func WorkOf(scope countersign.Scope, trigger string, ids ...string) occurrence.RecordOccurrences {
	r := occurrence.RecordOccurrences{Scope: scope}
	for _, id := range ids {
		r.Records = append(r.Records, occurrence.Record{Trigger: trigger, IdempotencyID: id, Payload: []byte(`{"of": "` + id + `"}`)})
	}
	return r
}

// ErrHandler is the error of a handler or a step that fails.
var ErrHandler = errors.New("the handler fails")
