package neglect

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/ops"
)

var log = eventlog.Log(shop)

// addObserver lets a runner claim an observer after some time, save once, and die.
func (f *filler) addObserver(name string, after time.Duration, save eventlog.SaveObserver, want ops.Place) {
	f.after(after, func() {
		save.Key = eventlog.ObserverKey{Sequence: log, Name: name}
		state, err := f.db.ClaimObserver(f.ctx, eventlog.ClaimObserver{Key: save.Key, Holder: "h"})
		f.check(nil, err)
		save.Fence = state.Fence
		f.check(f.db.SaveObserver(f.ctx, save))
	})
	want.Kind = ops.ObserverPlace
	want.Name = name
	want.CatchingUp = want.Waiting > 0
	want.Scope = shop.Scope()
	want.Sequence = log.Name
	f.expect(want)
}

func (f *filler) addObservers() {
	const dead = "no runner holds it"
	f.check(f.db.RegisterEventTypes(f.ctx, eventlog.RegisterEventTypes{EventStore: shop.EventStore, Types: []eventlog.EventType{{ID: "paid", Schema: []byte("true")}}}))
	f.after(time.Hour, func() {
		f.check(f.db.AppendEvents(f.ctx, eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{{Type: "paid", Source: "order", Content: payload.Bytes}}}))
	})
	f.addObserver("dead", 0, eventlog.SaveObserver{}, ops.Place{Waiting: 1, Since: f.at(time.Hour), Note: dead})
	f.addObserver("newer than the event", 4*time.Hour, eventlog.SaveObserver{}, ops.Place{Waiting: 1, Since: f.at(4 * time.Hour), Note: dead})
	f.addObserver("done", 4*time.Hour, eventlog.SaveObserver{Next: 1}, ops.Place{})

	aside := eventlog.SaveObserver{Next: 1, Partitions: []eventlog.PartitionProgress{{Source: "order"}}}
	partition := countersign.NewSubject(countersign.PartitionSubject, shop.EventStore, shop.Name, log.Name, "aside", "order")
	f.addObserver("aside", 5*time.Hour, aside, ops.Place{Since: f.at(5 * time.Hour), Oldest: partition, Note: dead})
}
