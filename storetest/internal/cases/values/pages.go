package values

import (
	"fmt"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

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
