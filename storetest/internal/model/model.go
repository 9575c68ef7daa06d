package storetest

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/trigger"
)

// A model holds what the store under test must hold, and computes the expected answer to each
// request. What an owner answers follows from the rules of package durable/rules. For events,
// observers and receipts the model keeps plain lists of everything that was accepted, and computes
// each answer from the whole lists.
//
// The maps also have the names that requests have used for something that does not exist, with an
// empty value, so that a comparison finds what a refused request has left behind. Values are
// replaced and never changed, so a shallow copy is a snapshot.
type model struct {
	clock     *testClock
	owners    map[string]*durable.Image
	stores    map[string]definitions
	events    map[eventlog.Sequence][]eventlog.Recorded
	receipts  map[receipt.Key]*receipt.Receipt
	observers map[eventlog.ObserverKey]*observer
	triggers  map[string][]trigger.Definition // by event store
	queues    map[countersign.Scope]*queue
	payloads  map[string][]byte // of occurrences, as they were recorded first
}

func newModel(clock *testClock) *model {
	return &model{
		clock: clock, owners: map[string]*durable.Image{}, stores: map[string]definitions{}, events: map[eventlog.Sequence][]eventlog.Recorded{},
		receipts: map[receipt.Key]*receipt.Receipt{}, observers: map[eventlog.ObserverKey]*observer{},
		triggers: map[string][]trigger.Definition{}, queues: map[countersign.Scope]*queue{}, payloads: map[string][]byte{},
	}
}

// clone returns a snapshot, to which requests can be sent without changing m.
func (m *model) clone() *model {
	return &model{m.clock, maps.Clone(m.owners), maps.Clone(m.stores), maps.Clone(m.events), maps.Clone(m.receipts), maps.Clone(m.observers), maps.Clone(m.triggers), maps.Clone(m.queues), maps.Clone(m.payloads)}
}

// text returns everything that exists as text, for comparison.
func (m *model) text() string {
	return text(m.owners) + "\n" + text(m.stores) + "\n" + text(m.events) + "\n" + text(m.receipts) + "\n" + text(m.observers) + "\n" + text(m.triggers) + "\n" + m.textOfQueues()
}

func (m *model) now() time.Time { return microseconds(m.clock.Now()) }

func microseconds(t time.Time) time.Time { return t.UTC().Truncate(time.Microsecond) }

// ask returns the expected answer to a request and applies the request to the model.
func (m *model) ask(req any) answer {
	if t, ok := req.(transaction); ok {
		return m.askTogether(t)
	}
	if err := req.(interface{ Check() error }).Check(); err != nil {
		return m.malformed(req, err)
	}
	m.name(req)
	switch r := req.(type) {
	case durable.CreateOwner, durable.Commit, durable.AdvanceFence, durable.RecordReceipt, durable.LoadOwner, durable.ReadHistory, durable.ReadPending:
		return m.askOwner(req)
	case eventlog.ClaimObserver, eventlog.SaveObserver, eventlog.RetryPartition, eventlog.ReplayObserver, eventlog.ObserverKey, eventlog.ReadPartitions:
		return m.askObserver(req)
	case eventlog.RegisterEventTypes:
		return m.registerTypes(r)
	case eventlog.RegisterConstraints:
		return m.registerConstraints(r)
	case readDefinitions:
		return answer{value: m.stores[r.EventStore].Definitions}
	case eventlog.AppendEvents:
		a, err := m.append(r)
		if err != nil {
			return answer{err: err}
		}
		return answer{value: a}
	case eventlog.ReadEvents:
		if err := m.checkNumber(r.Sequence, r.From, r.Incarnation); err != nil {
			return answer{err: err}
		}
		return answer{value: m.page(r)}
	case eventlog.ReadTail:
		return answer{value: m.tail(r)}
	case eventlog.AwaitEvents:
		return answer{err: m.checkNumber(r.Sequence, r.From, r.Incarnation)}
	case receipt.AppendWithReceipt:
		return m.appendWithReceipt(r)
	case receipt.RecordEffect:
		return m.recordEffect(r)
	case receipt.Key:
		if known := m.receipts[r]; known != nil {
			return answer{value: receipt.Result{Receipt: *known, AlreadyRecorded: true}}
		}
		return answer{err: &receipt.UnknownReceiptError{Key: r}}
	case receipt.ListReceipts:
		return answer{value: m.listReceipts(r)}
	case countersign.Namespace:
		return m.drop(r)
	}
	return m.askQueue(req)
}

// askTogether applies a transaction as a whole, or not at all.
func (m *model) askTogether(t transaction) answer {
	var a answer
	after := m.clone()
	for _, req := range t.Requests {
		a.inner = append(a.inner, after.ask(req))
	}
	if t.RollBack {
		a.err = errBody
		for _, req := range t.Requests {
			m.name(req)
		}
		return a
	}
	*m = *after
	return a
}

// malformed returns the answer to a malformed request: the existing receipt if the effect has one,
// otherwise the error.
func (m *model) malformed(req any, err error) answer {
	var key receipt.Key
	switch r := req.(type) {
	case receipt.AppendWithReceipt:
		key = r.Key()
	case receipt.RecordEffect:
		key = r.Key
	}
	if known := m.receipts[key]; known != nil {
		return answer{value: receipt.Result{Receipt: *known, AlreadyRecorded: true}}
	}
	return answer{err: err}
}

// name adds the names in a request to the model, so that reads looks for them.
func (m *model) name(req any) {
	switch r := req.(type) {
	case durable.CreateOwner:
		add(m.owners, r.Owner)
	case durable.Commit:
		add(m.owners, r.Owner)
	case durable.AdvanceFence:
		add(m.owners, r.Owner)
	case durable.RecordReceipt:
		add(m.owners, r.Owner)
	case eventlog.RegisterEventTypes:
		add(m.stores, r.EventStore)
	case eventlog.RegisterConstraints:
		add(m.stores, r.EventStore)
	case eventlog.AppendEvents:
		add(m.events, r.Sequence.Named())
	case eventlog.ClaimObserver:
		add(m.observers, r.Key.Named())
	case eventlog.SaveObserver:
		add(m.observers, r.Key.Named())
	case receipt.AppendWithReceipt:
		add(m.events, r.Sequence.Named())
		add(m.receipts, r.Key())
	case receipt.RecordEffect:
		add(m.receipts, r.Key)
	case trigger.RegisterTriggers:
		add(m.triggers, r.EventStore)
	case occurrence.RecordOccurrences:
		add(m.queues, r.Scope)
	case occurrence.ConfigureTrigger:
		add(m.queues, r.Scope)
	}
}

func add[K comparable, V any](named map[K]V, key K) {
	if _, known := named[key]; !known {
		var nothing V
		named[key] = nothing
	}
}

// reads returns requests that read everything under the names that the model knows.
func (m *model) reads() []any {
	var all []any
	for owner := range m.owners {
		all = append(all, durable.LoadOwner{Owner: owner})
	}
	for name := range m.stores {
		all = append(all, readDefinitions{name})
	}
	for q := range m.events {
		all = append(all, eventlog.ReadEvents{Sequence: q, Limit: eventlog.MaxPageLimit})
	}
	occurrences := map[countersign.Namespace][]string{}
	for key := range m.receipts {
		if !slices.Contains(occurrences[key.Namespace], key.Occurrence) {
			occurrences[key.Namespace] = append(occurrences[key.Namespace], key.Occurrence)
		}
	}
	for ns, ids := range occurrences {
		slices.Sort(ids)
		slices.Reverse(ids) // the store must sort them itself
		for some := range slices.Chunk(ids, receipt.MaxOccurrences) {
			all = append(all, receipt.ListReceipts{Namespace: ns, Occurrences: some})
		}
	}
	for key := range m.observers {
		all = append(all, key, eventlog.ReadPartitions{Key: key, Limit: eventlog.MaxPageLimit}, eventlog.ReadPartitions{Key: key, Skipped: true})
	}
	for name := range m.triggers {
		all = append(all, trigger.ReadTriggers{EventStore: name})
		for _, d := range m.triggers[name] {
			if d.Revision > 1 {
				all = append(all, trigger.ReadTriggers{EventStore: name, ID: d.ID})
			}
		}
	}
	for scope := range m.queues {
		all = append(all, scope, occurrence.ListOccurrences{Scope: scope, Limit: occurrence.MaxPageLimit})
	}
	return sortedByText(all)
}

// sortedByText gives requests an order that does not depend on that of a map.
func sortedByText(requests []any) []any {
	byText := map[string][]any{}
	for _, req := range requests {
		key := describe(req)
		byText[key] = append(byText[key], req)
	}
	var sorted []any
	for _, key := range slices.Sorted(maps.Keys(byText)) {
		sorted = append(sorted, byText[key]...)
	}
	return sorted
}

func (m *model) appendWithReceipt(r receipt.AppendWithReceipt) answer {
	if known := m.receipts[r.Key()]; known != nil {
		return answer{value: receipt.Result{Receipt: *known, AlreadyRecorded: true}}
	}
	a, err := m.append(r.AppendEvents)
	if err != nil {
		return answer{err: err}
	}
	one := receipt.Receipt{Key: r.Key(), Outcome: receipt.NoEvents, Epoch: r.Epoch, Response: r.Response}
	if a.Count > 0 {
		one.Outcome, one.Sequence, one.First, one.Last = receipt.Appended, a.Sequence, a.First, a.Last
	}
	return m.keepReceipt(one)
}

func (m *model) recordEffect(r receipt.RecordEffect) answer {
	if known := m.receipts[r.Key]; known != nil {
		return answer{value: receipt.Result{Receipt: *known, AlreadyRecorded: true}}
	}
	one := receipt.Receipt{Key: r.Key, Outcome: receipt.NoEvents, Epoch: r.Epoch, Response: r.Response}
	if len(r.Reasons) > 0 {
		one.Outcome, one.Reasons = receipt.Refused, r.Reasons
	}
	return m.keepReceipt(one)
}

func (m *model) keepReceipt(r receipt.Receipt) answer {
	r.RecordedAt = m.now()
	if len(r.Response) == 0 {
		r.Response = nil
	}
	m.receipts[r.Key] = &r
	return answer{value: receipt.Result{Receipt: r}}
}

func (m *model) listReceipts(r receipt.ListReceipts) []receipt.Receipt {
	var found []receipt.Receipt
	for key, one := range m.receipts {
		if one != nil && key.Namespace == r.Namespace && slices.Contains(r.Occurrences, key.Occurrence) {
			found = append(found, *one)
		}
	}
	slices.SortFunc(found, func(a, b receipt.Receipt) int {
		return cmp.Or(strings.Compare(a.Key.Occurrence, b.Key.Occurrence), strings.Compare(a.Key.Effect, b.Key.Effect))
	})
	return found
}

func (m *model) drop(ns countersign.Namespace) answer {
	var d eventlog.Dropped
	for q, events := range m.events {
		if q.Namespace == ns && len(events) > 0 {
			d.Sequences++
			d.Events += int64(len(events))
			m.events[q] = nil
		}
	}
	for key, one := range m.receipts {
		if key.Namespace == ns && one != nil {
			d.Receipts++
			m.receipts[key] = nil
		}
	}
	for key, one := range m.observers {
		if key.Sequence.Namespace == ns && one != nil {
			d.Observers++
			m.observers[key] = nil
		}
	}
	if q := m.queues[ns.Scope()]; q != nil {
		d.Occurrences = int64(len(q.items))
		m.queues[ns.Scope()] = nil
	}
	return answer{value: d}
}
