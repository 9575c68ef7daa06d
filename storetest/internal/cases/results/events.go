package results

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/storetest/internal/sample"
)

var (
	scriptSequence = eventlog.Sequence{Namespace: scriptSpace, Name: sample.LongName("orders")}
	scriptTypes    = eventlog.RegisterEventTypes{EventStore: scriptSpace.EventStore, Types: []eventlog.EventType{
		{ID: sample.LongName("type"), Generation: eventlog.MaxGeneration, Schema: oddSchema(5000)},
		{ID: sample.Opened, Schema: []byte(`{"properties":{"name":{"type":"string"}}}`)},
	}}
)

// fullAppend returns an append with an event for each label. All fields have their greatest length.
func fullAppend(labels ...string) eventlog.AppendEvents {
	req := eventlog.AppendEvents{Sequence: scriptSequence}
	for _, l := range labels {
		req.Events = append(req.Events, eventlog.Event{
			Type: sample.LongName("type"), Generation: eventlog.MaxGeneration, Source: sample.LongName(l), SourceType: sample.LongName("source type " + l),
			StreamType: sample.LongName("stream type " + l), StreamID: sample.LongName("stream " + l), Subject: sample.LongName("subject " + l),
			Tags:    []eventlog.Tag{{Name: sample.LongName("z"), Value: sample.LongName(l)}, {Value: sample.LongName("plain")}},
			Content: oddObject("event "+l, 0), Occurred: scriptStart,
			CorrelationID: sample.LongName("correlation " + l), CausationID: sample.LongName("causation " + l), CausedBy: sample.LongName("by " + l),
		})
	}
	return req
}

// prepareRefusals appends events, and returns appends that are then refused for all kinds of reasons.
func (p *Pair) prepareRefusals() []eventlog.AppendEvents {
	p.Helper()
	p.writeTwice("RegisterEventTypes", scriptTypes)
	p.write("AppendEvents", fullAppend("c", "a"))
	p.write("AppendEvents", fullAppend("b", "a", "a"))
	p.writeTwice("RegisterConstraints", eventlog.RegisterConstraints{EventStore: scriptSpace.EventStore, Constraints: []eventlog.Constraint{{
		Name: sample.LongName("unique"), Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: sample.LongName("type"), Properties: []string{"z"}}},
	}}})
	violating := fullAppend("b", "new", "new")
	violating.Events[0].Source = "another"
	violating.Events[2].Source = "a third"
	violating.Events = append(violating.Events, sample.Event(sample.Opened, "a", `{"name":1}`))
	e := fullAppend("a").Events[0]
	late := fullAppend("late")
	late.Scopes = []eventlog.Scope{
		{
			Label: sample.LongName("label"), Source: e.Source, SourceType: e.SourceType, StreamType: e.StreamType, StreamID: e.StreamID,
			EventTypes: []string{e.Type, sample.Opened}, Expected: eventlog.Seen(1),
		},
		{Expected: eventlog.Tail{Next: 100, Last: 99, Found: true}.Expected()},
	}
	return []eventlog.AppendEvents{violating, late}
}

func compareEvents(p *Pair) {
	for _, req := range p.prepareRefusals() {
		p.refuse("AppendEvents", req)
	}
	for _, schema := range []string{`false`, `{"type":1}`} {
		p.refuse("RegisterEventTypes", edited(scriptTypes, func(r *eventlog.RegisterEventTypes) { r.Types[0].Schema = []byte(schema) }))
	}
	if p.has("BuildIndex") {
		p.write("BuildIndex", scriptSequence)
	}
	p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence})
	p.reopen()
	p.read("ReadDefinitions", scriptSpace.EventStore)
	e := fullAppend("a").Events[0]
	for _, f := range []eventlog.Filter{ // a store may have an index for each
		{}, {Source: e.Source}, {SourceType: e.SourceType}, {StreamType: e.StreamType}, {StreamID: e.StreamID},
		{Subject: e.Subject}, {Subject: sample.LongName("subject b")}, {EventTypes: []string{e.Type}}, {Tags: e.Tags[:1]}, {Tags: e.Tags},
	} {
		p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence, Filter: f, Limit: 2})
		p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence, Filter: f, From: 1, Before: 4})
		p.read("ReadTail", eventlog.ReadTail{Sequence: scriptSequence, Filter: f})
	}
	p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence, From: inexact})
	p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence, Incarnation: countersign.MaxInteger})
	p.read("AwaitEvents", eventlog.AwaitEvents{Sequence: scriptSequence, From: inexact})
	p.read("AwaitEvents", eventlog.AwaitEvents{Sequence: scriptSequence, Incarnation: countersign.MaxInteger})
	p.writeTwice("DropNamespace", scriptSpace)
}

// writeReceipts gives an occurrence receipts of each outcome, with small and with the largest
// responses. It returns their keys.
func (p *Pair) writeReceipts(occurrence string) []receipt.Key {
	p.Helper()
	var keys []receipt.Key
	for i, size := range []int{0, receipt.MaxResponseBytes} {
		label := []string{"small", "large"}[i]
		appended := receipt.AppendWithReceipt{
			AppendEvents: fullAppend("a", "b"), Occurrence: occurrence, Effect: sample.LongName(label + " append"), Epoch: inexact, Response: oddObject("appended", size),
		}
		p.write("AppendWithReceipt", appended)
		refused := receipt.RecordEffect{
			Effect:   receipt.Effect{Key: receipt.Key{Namespace: scriptSpace, Occurrence: occurrence, Effect: sample.LongName(label + " refusal")}, Epoch: inexact + 2},
			Reasons:  []string{"z", sample.LongText("reason", max(100, i*receipt.MaxReasonsBytes-3)), "z", "a"},
			Response: oddObject("refused", size),
		}
		p.write("RecordEffect", refused)
		keys = append(keys, appended.Key(), refused.Key)
	}
	empty := receipt.Key{Namespace: scriptSpace, Occurrence: occurrence, Effect: sample.LongName("no events")}
	p.write("RecordEffect", receipt.RecordEffect{Effect: receipt.Effect{Key: empty}, Response: oddObject("no events", 0)})
	return append(keys, empty)
}

// readReceipts reads receipts in every way. A repeated write returns the first receipt, whichever
// method has written it.
func (p *Pair) readReceipts(keys []receipt.Key) {
	p.Helper()
	for _, key := range keys {
		p.read("ReadReceipt", key)
		p.write("RecordEffect", receipt.RecordEffect{Effect: receipt.Effect{Key: key}, Response: []byte(`"again"`)})
		p.write("AppendWithReceipt", receipt.AppendWithReceipt{AppendEvents: fullAppend("again"), Occurrence: key.Occurrence, Effect: key.Effect})
	}
	p.read("ListReceipts", receipt.ListReceipts{Namespace: scriptSpace, Occurrences: []string{keys[0].Occurrence}})
	p.read("ListReceipts", receipt.ListReceipts{Namespace: scriptSpace, Occurrences: []string{"unknown", keys[0].Occurrence}})
}

func compareReceipts(p *Pair) {
	for _, refused := range p.prepareRefusals() {
		req := receipt.AppendWithReceipt{AppendEvents: refused, Occurrence: sample.LongName("refused"), Effect: sample.LongName("effect")}
		p.refuse("AppendWithReceipt", req)
		p.read("ReadReceipt", req.Key())
	}
	keys := p.writeReceipts(sample.LongName("occurrence"))
	p.readReceipts(keys)
	p.reopen()
	p.readReceipts(keys)
	p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence})
	p.write("DropNamespace", scriptSpace)
}

// compareObservers follows an observer whose partitions fail, are quarantined, retried, replayed and skipped.
func compareObservers(p *Pair) {
	p.write("RegisterEventTypes", scriptTypes)
	p.write("AppendEvents", fullAppend("c", "c", "a", "b", "a", "b", "c"))
	key := eventlog.ObserverKey{Sequence: scriptSequence, Name: sample.LongName("mailer")}
	readAll := func() {
		p.read("ReadObserver", key)
		p.read("ListObservers")
		for _, req := range []eventlog.ReadPartitions{{}, {Source: sample.LongName("a")}, {After: sample.LongName("a"), Limit: 1}, {Due: true}, {Skipped: true}} {
			req.Key = key
			p.read("ReadPartitions", req)
		}
	}
	replay := eventlog.ReplayObserver{Key: key, From: 1, Operator: scriptOperator, Reason: scriptReason}
	retry := eventlog.RetryPartition{Key: key, Source: sample.LongName("a"), Operator: scriptOperator, Reason: scriptReason}
	p.refuse("ReplayObserver", replay)
	p.refuse("RetryPartition", retry)
	readAll()

	claim := eventlog.ClaimObserver{Key: key, Holder: sample.LongName("holder"), StartAt: 1, Lease: eventlog.MaxLease}
	save := eventlog.SaveObserver{Key: key, Next: 6, Incarnation: inexact}
	fail := func(labels ...string) {
		save.Partitions = nil
		for _, l := range labels {
			save.Partitions = append(save.Partitions, eventlog.PartitionProgress{Source: sample.LongName(l), From: 2, Failed: true, Error: sample.LongText(l, eventlog.MaxErrorBytes)})
		}
		p.write("SaveObserver", save)
	}
	save.Fence = p.write("ClaimObserver", claim).(eventlog.ObserverState).Fence
	p.write("ClaimObserver", eventlog.ClaimObserver{Key: eventlog.ObserverKey{Sequence: scriptSequence, Name: "slow"}, Holder: "another"})
	p.refuse("ClaimObserver", eventlog.ClaimObserver{Key: key, Holder: "another"})
	p.refuse("RetryPartition", retry)
	fail("c", "b", "a")
	for range eventlog.MaxRetries {
		fail("b", "a")
	}
	readAll()
	p.write("RetryPartition", retry)
	p.write("ReplayObserver", edited(replay, func(r *eventlog.ReplayObserver) { r.Source = sample.LongName("c") }))
	p.write("ReplayObserver", replay)
	p.refuse("SaveObserver", save)
	save.Fence = p.write("ClaimObserver", claim).(eventlog.ObserverState).Fence
	save.Next = 3
	fail("d")
	retry.Source = sample.LongName("d")
	p.write("RetryPartition", retry)
	retry.Source = sample.LongName("b")
	retry.Skip = true
	retry.Event = 2
	p.writeTwice("RetryPartition", retry)
	p.reopen()
	p.db.Clock.Pass(time.Minute)
	readAll()
	if p.has("DropObserver") {
		drop := eventlog.DropObserver{Key: key, Operator: scriptOperator, Reason: scriptReason}
		p.write("ClaimObserver", claim)
		p.refuse("DropObserver", drop) // during the lease
		p.db.Clock.Pass(eventlog.MaxLease)
		p.write("DropObserver", drop)
		p.refuse("DropObserver", drop)
		readAll()
	}
	p.write("DropNamespace", scriptSpace)
}
