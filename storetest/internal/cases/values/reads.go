package values

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// sendFilters reads events that differ in one field only. The events that match every filter come first, so a read of
// the tail that is too wide finds a later one. Each read is sent with and without a source, because a store usually has
// another index for that.
func sendFilters(t suite.T, h suite.Harness) {
	const fields, matching = 7, 4
	s := session.New(t, h)
	var types []eventlog.EventType
	for _, id := range twins {
		types = append(types, eventlog.EventType{ID: id, Schema: []byte(`true`)})
	}
	s.Send(model.Accepted, sample.Register(types...))
	keys := keysOf(fields)
	keys = slices.Concat(slices.Repeat(keys[len(keys)-1:], matching), keys[:len(keys)-1])
	var events []eventlog.Event
	for i, k := range keys {
		events = append(events, eventlog.Event{
			Source: k[0], SourceType: k[1], StreamType: k[2], StreamID: k[3], Subject: k[4], Type: k[5],
			Tags: []eventlog.Tag{{Value: "other"}, {Name: "tag", Value: k[6]}}, Content: fmt.Append(nil, i),
			CorrelationID: k[0], CausationID: k[0], CausedBy: k[0],
		})
	}
	s.Send(model.Accepted, sample.AppendOf(events...))

	base := twins[len(twins)-1]
	whole := eventlog.Filter{
		SourceType: base, StreamType: base, StreamID: base, Subject: base,
		EventTypes: []string{"unknown", base}, Tags: []eventlog.Tag{{Value: "unknown"}, {Name: "tag", Value: base}},
	}
	for _, source := range []string{"", base} {
		for _, f := range []eventlog.Filter{
			{}, whole, {SourceType: base}, {StreamType: base}, {StreamID: base}, {Subject: base},
			{EventTypes: whole.EventTypes}, {Tags: whole.Tags},
		} {
			f.Source = source
			s.Send(model.Accepted, eventlog.ReadEvents{Sequence: sample.Orders, Filter: f})
			s.Send(model.Accepted, eventlog.ReadTail{Sequence: sample.Orders, Filter: f})
		}
		readAtEachBound(s, source, matching)
	}
	s.CompareAll()
}

// readAtEachBound reads the first events of a source from each number, and sends scopes that have just missed and just
// seen its last event.
func readAtEachBound(s *session.Session, source string, count uint64) {
	s.Helper()
	f := eventlog.Filter{Source: source}
	for from := range count {
		s.Send(model.Accepted, eventlog.ReadEvents{Sequence: sample.Orders, Filter: f, From: from, Limit: 2})
		s.Send(model.Accepted, eventlog.ReadEvents{Sequence: sample.Orders, Filter: f, From: from, Before: count - 1})
	}
	last := uint64(len(s.Model.Events[sample.Orders]) - 1)
	for seen, outcome := range []string{"scopes_violated", model.Accepted} {
		scope := eventlog.Scope{Source: source, Expected: eventlog.Seen(last - 1 + uint64(seen))}
		s.Send(outcome, eventlog.AppendEvents{Sequence: sample.Orders, Scopes: []eventlog.Scope{scope}})
	}
}

// readEachPage reads an owner from each cursor, and from those next to it. The order of the effects' ids, that of their
// positions and that of their insertion all differ, and there are positions with one and with two digits.
func readEachPage(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Create("orders", durable.EventHistory)
	s.Create("basket", durable.Snapshot)
	for i, ids := range [][]string{{"n", "Z", "m", "z"}, {"b", "y", "B"}, {"x", "a", "\u00e9"}} {
		c := s.Commit("orders", fmt.Sprint(3-i))
		c.State = sample.StateOf(durable.EventHistory, sample.Numbered(ids[0], 4)...)
		c.Effects = append(sample.Intents(ids...), c.Effects[0])
		s.Send(model.Accepted, c)
		s.Send(model.Accepted, s.Commit("basket", fmt.Sprint(i)))
	}
	orders := s.Model.Owners["orders"]
	for after := range orders.Position + 2 {
		limit := int(after % 4) // 0 is the default
		s.Send(model.Accepted, durable.ReadHistory{Owner: "orders", After: after, Limit: limit})
		s.Send(model.Accepted, durable.ReadPending{Owner: "orders", AfterAccepted: after, Limit: limit})
		parts := durable.Parts{State: true, StateAfter: after, HistoryLimit: limit, Pending: after%2 == 0, PendingLimit: int(after)}
		s.Send(model.Accepted, durable.LoadOwner{Owner: "orders", Parts: &parts})
		s.Send(model.Accepted, durable.LoadOwner{Owner: "basket", Parts: &parts})
	}
	for i, e := range orders.Outbox { // a cursor stays valid when its effect gets a receipt
		s.Send(model.Accepted, durable.ReadPending{Owner: "orders", AfterAccepted: e.AcceptedAt, AfterID: e.ID, Limit: 1 + i%3})
	}
	some := durable.Parts{Inbox: []string{"3", "none", "1"}, Receipts: []string{"receipt of 3", "none", "receipt of 1"}}
	s.Send(model.Accepted, durable.LoadOwner{Owner: "orders", Parts: &some})
	s.Send(model.Accepted, durable.LoadOwner{Owner: "basket", Parts: &durable.Parts{}})
	s.Send(model.Accepted, durable.ReadHistory{Owner: "basket"})
	s.CompareAll()
}
