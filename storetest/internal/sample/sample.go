package storetest

import (
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
)

// firstFence is the fence with which the cases create owners. It is neither the smallest nor the
// greatest, so that cases can use fences on both sides.
const firstFence = 7

// payload returns a payload. Its two versions differ, so that a test notices if a store swaps them.
func payload(s string) durable.Payload {
	return durable.Payload{SchemaVersion: 3, CodecVersion: 2, Bytes: []byte(s)}
}

// stateOf returns a state change that fits the mode. A snapshot has the last text.
func stateOf(mode durable.Mode, texts ...string) durable.StateChange {
	if mode == durable.Snapshot {
		return durable.Replace(payload(texts[len(texts)-1]))
	}
	var events []durable.Payload
	for _, t := range texts {
		events = append(events, payload(t))
	}
	return durable.Append(events...)
}

// intents returns an effect intent for each id.
func intents(ids ...string) []durable.Intent {
	var all []durable.Intent
	for _, id := range ids {
		all = append(all, durable.Intent{ID: id, Payload: payload("do " + id), Kind: "mail", NotBefore: time.Date(2030, 1, 2, 3, 4, 5, 6_999, time.UTC)})
	}
	return all
}

// applied returns a receipt which says that the effect was applied.
func applied(id, effect string) durable.TerminalReceipt {
	return durable.TerminalReceipt{ID: id, EffectID: effect, Outcome: durable.Applied, Payload: payload("done " + effect)}
}

// The names that the cases of the event log use.
var (
	shop   = countersign.Namespace{EventStore: "shop", Name: "eu"}
	orders = eventlog.Sequence{Namespace: shop, Name: "orders"}
	mailer = eventlog.ObserverKey{Sequence: orders, Name: "mailer"}
)

// The event types that the cases register.
const (
	noted      = "noted"   // any JSON
	opened     = "opened"  // an object that must have a name, of at least one letter
	renamed    = "renamed" // any JSON
	closedType = "closed"  // any JSON
)

var standardTypes = []eventlog.EventType{
	{ID: noted, Schema: []byte(`true`)}, {ID: opened, Generation: 2, Schema: []byte(`true`)}, {ID: renamed, Schema: []byte(`true`)}, {ID: closedType, Schema: []byte(`true`)},
	{ID: opened, Schema: []byte(`{"type":"object","required":["name"],"properties":{"name":{"type":"string","minLength":1},"age":{"type":"integer","minimum":0}}}`)},
}

func event(typ, source, content string) eventlog.Event {
	return eventlog.Event{Type: typ, Source: source, Content: []byte(content)}
}

// notes returns n small events.
func notes(n int) []eventlog.Event {
	all := make([]eventlog.Event, n)
	for i := range all {
		all[i] = event(noted, fmt.Sprintf("source-%d", i%7), fmt.Sprintf(`{"n":%d}`, i))
	}
	return all
}

// fullEvent returns an event with all fields set.
func fullEvent(mark string) eventlog.Event {
	return eventlog.Event{
		Type: noted, Generation: 1, Source: "source " + mark, SourceType: "source type " + mark, StreamType: "stream type " + mark, StreamID: "stream id " + mark,
		Subject: "subject " + mark, Tags: []eventlog.Tag{{Value: "plain " + mark}, {Name: "name", Value: "value " + mark}}, Content: []byte(`{"mark": "` + mark + `"}`),
		Occurred: time.Date(2020, 2, 3, 4, 5, 6, 7_891, time.UTC), CorrelationID: "correlation " + mark, CausationID: "causation " + mark, CausedBy: "caused by " + mark,
	}
}

// appendOf returns an append to the sequence "orders".
func appendOf(events ...eventlog.Event) eventlog.AppendEvents {
	return eventlog.AppendEvents{Sequence: orders, Events: events}
}

// effect returns an append to the sequence "orders" with a receipt.
func effect(occurrence string, events ...eventlog.Event) receipt.AppendWithReceipt {
	return receipt.AppendWithReceipt{
		AppendEvents: appendOf(events...), Occurrence: occurrence, Effect: "effect", Epoch: 7, Response: []byte(`{"of": "` + occurrence + `"}`),
	}
}

// refusal returns a request that records a refused effect.
func refusal(occurrence string, reasons ...string) receipt.RecordEffect {
	key := receipt.Key{Namespace: shop, Occurrence: occurrence, Effect: "effect"}
	return receipt.RecordEffect{Effect: receipt.Effect{Key: key, Epoch: 3}, Reasons: reasons, Response: []byte(`"refused"`)}
}

// uniqueName returns a constraint: the name in opened and renamed events must be unique.
func uniqueName(name string) eventlog.Constraint {
	return eventlog.Constraint{
		Name: name, Kind: eventlog.UniqueValue, RemovedBy: []string{closedType},
		Covers: []eventlog.Covered{{Type: opened, Properties: []string{"name"}}, {Type: renamed, Properties: []string{"name"}}},
	}
}

func register(types ...eventlog.EventType) eventlog.RegisterEventTypes {
	return eventlog.RegisterEventTypes{EventStore: shop.EventStore, Types: types}
}

func constrain(all ...eventlog.Constraint) eventlog.RegisterConstraints {
	return eventlog.RegisterConstraints{EventStore: shop.EventStore, Constraints: all}
}

func failure(source string, from uint64) eventlog.PartitionProgress {
	return eventlog.PartitionProgress{Source: source, From: from, Error: "it fails", Failed: true}
}

const day = 24 * time.Hour

const year = 365 * day

func payloadOf(text string) durable.Payload {
	return durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(text)}
}

var ledgerTerms = ack.Terms{Version: 1, Effect: ack.ExternalWithKey, AttemptLimit: 2, Lease: time.Minute, ProviderWindow: 3 * time.Minute, KeepFor: 24 * time.Hour}

func admission(key string, version uint32, content string) ack.AdmitDelivery {
	return ack.AdmitDelivery{Key: key, Fingerprints: []ack.Fingerprint{ack.FingerprintOf(version, content)}, Delivery: "delivery", Terms: ledgerTerms}
}
