package storetest

import (
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/trigger"
)

func (s *session) commit(owner, inbox string) durable.Commit { return s.model.commit(owner, inbox) }

// create creates an owner with firstFence.
func (s *session) create(owner string, mode durable.Mode) {
	s.Helper()
	s.send(accepted, durable.CreateOwner{Owner: owner, Mode: mode, Fence: firstFence})
}

// effect is like the function, but leaves out the events if the backend can't register their types.
func (s *session) effect(occurrence string, events ...eventlog.Event) receipt.AppendWithReceipt {
	if !s.has.Events {
		events = nil
	}
	return effect(occurrence, events...)
}

// samples writes some data and returns a request for each method that the backend has. The store
// would accept each of them now.
func (s *session) samples() []any {
	s.Helper()
	var all []any
	if s.has.Owners {
		s.create("orders", durable.EventHistory)
		s.create("basket", durable.Snapshot)
		s.send(accepted, s.commit("orders", "m1"))
		s.send(accepted, s.commit("basket", "m1"))
		all = append(all,
			durable.CreateOwner{Owner: "unseen", Mode: durable.Snapshot, Fence: 1}, s.commit("orders", "unseen"), s.commit("basket", "unseen"), durable.AdvanceFence{Owner: "orders", Fence: firstFence + 1},
			durable.RecordReceipt{Owner: "orders", Fence: firstFence, Receipt: applied("unseen", "pending of m1")}, durable.ReadHistory{Owner: "orders", Limit: 1},
			durable.LoadOwner{Owner: "orders"}, durable.LoadOwner{Owner: "orders", Parts: &durable.Parts{Inbox: []string{"m1", "m2"}, State: true, Pending: true}},
			durable.ReadPending{Owner: "orders", AfterAccepted: 1, AfterID: "pending", Limit: 1})
	}
	if s.has.Events {
		s.send(accepted, register(standardTypes...))
		s.send(accepted, appendOf(notes(3)...))
		scoped := appendOf(fullEvent("unseen"))
		scoped.Scopes = []eventlog.Scope{{Label: "l", Source: "a", SourceType: "b", StreamType: "c", StreamID: "d", EventTypes: []string{noted}, Expected: eventlog.NoneYet()}}
		filter := eventlog.Filter{Source: "source-1", SourceType: "a", StreamType: "b", StreamID: "c", EventTypes: []string{noted}, Tags: []eventlog.Tag{{Name: "n", Value: "v"}}}
		all = append(all, register(eventlog.EventType{ID: "unseen", Generation: 1, Schema: []byte(`{"type":"object"}`)}), constrain(uniqueName("unseen")), scoped, readDefinitions{shop.EventStore},
			eventlog.ReadEvents{Sequence: orders, Filter: filter, From: 1, Before: 9, Limit: 1}, eventlog.ReadTail{Sequence: orders, Filter: filter}, eventlog.AwaitEvents{Sequence: orders, From: 1}, shop)
	}
	if s.has.Receipts {
		s.send(accepted, s.effect("there", notes(2)...))
		all = append(all, s.effect("unseen", fullEvent("unseen too")), refusal("unseen too", "one", "two"), effect("there").Key(), receipt.ListReceipts{Namespace: shop, Occurrences: []string{"there", "z", "a"}})
	}
	if s.has.Observers {
		if !s.has.Receipts { // the observer needs the two events that came with a receipt
			s.send(accepted, appendOf(notes(2)...))
		}
		s.send(accepted, eventlog.ClaimObserver{Key: mailer, Holder: "one"})
		for range 11 { // then it is quarantined
			s.send(accepted, eventlog.SaveObserver{Key: mailer, Fence: 1, Next: 4, Partitions: []eventlog.PartitionProgress{failure("q", 3)}})
			s.send(accepted, eventlog.ReadPartitions{Key: mailer})
		}
		other := mailer
		other.Name = "unseen"
		all = append(all, eventlog.ClaimObserver{Key: other, Holder: "one", StartAt: 1, Lease: time.Second}, eventlog.SaveObserver{Key: mailer, Fence: 1, Next: 5, Partitions: []eventlog.PartitionProgress{failure("unseen", 3)}},
			eventlog.RetryPartition{Key: mailer, Source: "q", Operator: "operator"}, eventlog.ReplayObserver{Key: mailer, Source: "a", From: 1}, mailer, eventlog.ReadPartitions{Key: mailer, After: "a", Limit: 1})
	}
	all = append(all, s.queueSamples()...)
	if s.has.Transactions && s.has.Owners {
		all = append(all, transaction{Requests: []any{s.commit("orders", "unseen in a transaction")}})
	}
	return all
}

// queueSamples is the part of samples about the work queue.
func (s *session) queueSamples() []any {
	s.Helper()
	scope := shop.Scope()
	s.setUp(registerTriggers(anyPayload("send")))
	// A queue without triggers has no jobs, so it gets leases that it does not know.
	claimed := slices.Repeat([]occurrence.Claimed{{Lease: occurrence.Lease{ID: occurrence.ID(scope, "send", "a"), Epoch: 1, Worker: "w"}}}, 5)
	if s.met.meets(NeedJobs) {
		s.setUp(occurrence.ConfigureTrigger{Scope: scope, Trigger: "send", LiveLeases: 20, AttemptLimit: 5})
		s.send(accepted, workOf(scope, "send", "a", "b", "c", "d", "e", "f"))
		claimed = s.send(accepted, occurrence.ClaimOccurrences{Scope: scope, Worker: "w", Max: 5}).value.([]occurrence.Claimed)
		s.send(accepted, occurrence.FailOccurrence{Scope: scope, Lease: claimed[4].Lease, Error: "no such order", Never: true})
	}
	full := workOf(scope, "send", "unseen", "unseen too")
	full.Records[0].Priority, full.Records[0].OrderKey, full.Records[0].Kind, full.Records[0].NotBefore = 3, "k", occurrence.Startup, time.Date(2020, 2, 3, 4, 5, 6, 7_891, time.UTC)
	return s.met.offered([]any{
		registerTriggers(trigger.Trigger{ID: "unseen", Name: "A name", Schema: []byte(`{"type":"object"}`)}), trigger.ReadTriggers{EventStore: shop.EventStore, ID: "send"}, full,
		occurrence.ClaimOccurrences{Scope: scope, Worker: "w2", Max: 2, Lease: time.Second, Triggers: []string{"send"}}, occurrence.RenewLease{Scope: scope, Lease: claimed[0].Lease, Length: time.Hour},
		occurrence.CompleteOccurrence{Scope: scope, Lease: claimed[1].Lease}, occurrence.FailOccurrence{Scope: scope, Lease: claimed[2].Lease, Error: "it fails"},
		occurrence.ReleaseOccurrence{Scope: scope, Lease: claimed[3].Lease, Delay: time.Second}, occurrence.ReadOccurrence{Scope: scope, ID: claimed[0].ID},
		occurrence.ListOccurrences{Scope: scope, State: occurrence.InProgress, Trigger: "send", Limit: 100}, scope, occurrence.ObserveOccurrences{Scope: scope, Limit: 100, Period: time.Second},
		occurrence.RetryQuarantined{Scope: scope, ID: claimed[4].ID, Operator: "ann", Reason: "there is one now"}, occurrence.CancelOccurrence{Scope: scope, ID: occurrence.ID(scope, "send", "f"), Operator: "ann", Reason: "sold out"},
		occurrence.ConfigureTrigger{Scope: scope, Trigger: "send", AttemptLimit: 3, LiveLeases: 4, Pause: true, Operator: "ann", Reason: "a flood"}, occurrence.ExpireWorker{Scope: scope, Worker: "w"},
		occurrence.PruneOccurrences{Scope: scope, State: occurrence.Completed, Age: time.Second, Limit: 5},
	})
}

// writes are requests that can be sent again and again, each with another id.
func (s *session) writes(id string) []any {
	var all []any
	if s.has.Owners {
		all = append(all, s.commit("orders", id))
	}
	if s.has.Events {
		all = append(all, appendOf(fullEvent(id), fullEvent(id)))
	}
	if s.has.Receipts {
		all = append(all, s.effect(id, notes(2)...))
	}
	if s.met.meets(NeedJobs) {
		all = append(all, workOf(work1, "a", id))
	}
	return all
}

// prepareWrites writes what the requests of writes need.
func (s *session) prepareWrites() {
	s.Helper()
	if s.has.Owners {
		s.create("orders", durable.EventHistory)
	}
	if s.has.Events {
		s.send(accepted, register(standardTypes...))
	}
	if s.met.meets(NeedJobs) {
		s.send(accepted, registerTriggers(anyPayload("a")))
	}
}
