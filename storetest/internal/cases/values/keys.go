package values

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// sendKeys writes records whose keys differ in one part only, and then changes each of them. Each part can have a
// column with its own collation and length, and each statement can lack the condition on it. Records that differ in two
// parts show neither.
func sendKeys(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.DB.Clock.Pass(sample.Century)
	if s.Has.Owners {
		sendOwnerKeys(s.Apart(s.Store), durable.EventHistory)
		sendOwnerKeys(s.Apart(s.Store), durable.Snapshot)
		sendRecordKeys(s.Apart(s.Store))
	}
	if s.Has.Receipts {
		sendReceiptKeys(s.Apart(s.Store))
	}
	if s.Met[suite.NeedTriggers] {
		sendTriggerKeys(s)
	}
	if s.Met.Meets(suite.NeedJobs) {
		sendJobKeys(s)
	}
}

// twins are the twins of each name other than an owner's id.
var twins = sample.TwinsOf("nam", countersign.MaxIdentityBytes)

// keysOf returns a key with the last twin in all parts, after all keys that differ from it in one part.
func keysOf(parts int) (keys [][]string) {
	base := slices.Repeat(twins[len(twins)-1:], parts)
	for part := range parts {
		for _, twin := range twins[:len(twins)-1] {
			key := slices.Clone(base)
			key[part] = twin
			keys = append(keys, key)
		}
	}
	return append(keys, base)
}

// payloadOf returns a payload whose versions and bytes all depend on n. Both versions need more than 16 bits.
func payloadOf(what string, n int) durable.Payload {
	return durable.Payload{SchemaVersion: uint32(1<<20 + n), CodecVersion: uint32(1<<21 + n), Bytes: fmt.Append(nil, what, n)}
}

// sendOwnerKeys gives twin owners records with the same ids and different contents.
func sendOwnerKeys(s *session.Session, mode durable.Mode) {
	s.Helper()
	owners := sample.TwinsOf(string(mode), durable.MaxOwnerBytes)
	commit := func(i int, id string, n int) durable.Commit {
		c := s.Commit(owners[i], id)
		c.Inbox.Fingerprint = fmt.Append(nil, n)
		c.Inbox.PublishedAt = s.Model.Now().Add(time.Duration(n) * time.Second)
		c.State = durable.Append(payloadOf("event", n))
		if mode == durable.Snapshot {
			c.State = durable.Replace(payloadOf("snapshot", n))
		}
		c.Effects[0].Payload, c.Effects[1].Payload, c.Receipts[0].Payload = payloadOf("done", n), payloadOf("pending", n), payloadOf("receipt", n)
		return c
	}
	for i, owner := range owners {
		s.Send("unknown_owner", durable.LoadOwner{Owner: owner})
		s.Send("unknown_owner", durable.AdvanceFence{Owner: owner, Fence: 1})
		s.Send(model.Accepted, durable.CreateOwner{Owner: owner, Mode: mode, Fence: uint64(i)})
	}
	steps := []func(i int) any{
		func(i int) any { return commit(i, "m1", i) },
		func(i int) any { return durable.AdvanceFence{Owner: owners[i], Fence: 1<<40 + uint64(i)} },
		func(i int) any { return commit(i, "m2", 100+i) },
		func(i int) any {
			r := sample.Applied(fmt.Sprint("later ", i), "pending of m1")
			return durable.RecordReceipt{Owner: owners[i], Fence: 1<<40 + uint64(i), Receipt: r}
		},
		func(i int) any {
			republished := commit(i, "m1", i)
			republished.Inbox.PublishedAt = republished.Inbox.PublishedAt.Add(time.Hour)
			return republished
		},
	}
	for _, step := range steps {
		for i := range owners {
			s.Exchange(step(i))
			if i == 0 { // the same step of another twin would hide what this one has done to that twin
				s.CompareAll()
			}
		}
	}
	s.CompareAll()
	parts := durable.Parts{Inbox: []string{"m1"}, Receipts: []string{"receipt of m2"}, State: true, Pending: true}
	for _, owner := range owners {
		s.Send(model.Accepted, durable.LoadOwner{Owner: owner, Parts: &parts})
		s.Send(model.Accepted, durable.ReadHistory{Owner: owner})
	}
}

// sendRecordKeys gives one owner inbox records, effects and receipts with twin ids.
func sendRecordKeys(s *session.Session) {
	s.Helper()
	const owner = "twin records"
	s.Create(owner, durable.EventHistory)
	commits := make([]durable.Commit, len(twins))
	for i, id := range twins {
		commits[i] = s.Commit(owner, id)
		commits[i].Inbox.PublishedAt = s.Model.Now()
		commits[i].Effects, commits[i].Receipts = []durable.Intent{{ID: id, Kind: id, Payload: payloadOf("effect", i)}}, nil
		s.Send(model.Accepted, commits[i])
	}
	for i, id := range twins {
		done := durable.RecordReceipt{Owner: owner, Fence: sample.FirstFence, Receipt: sample.Applied(id, id)}
		s.Send(model.Accepted, done)
		s.Send(model.Duplicate, done)
		done.Receipt.ID = "second"
		s.Send("effect_already_receipted", done)
		commits[i].Inbox.PublishedAt = s.Model.Now().Add(time.Duration(i+1) * time.Hour)
		s.Send(model.Duplicate, commits[i])
		s.Send(model.Accepted, durable.LoadOwner{Owner: owner, Parts: &durable.Parts{Inbox: []string{id}, Receipts: []string{id}}})
		s.CompareAll()
	}
	commits[0].Inbox.PublishedAt = s.Model.Now()
	s.Send(model.Duplicate, commits[0]) // an earlier publication must not set the time back
	s.Send(model.Accepted, durable.LoadOwner{Owner: owner, Parts: &durable.Parts{Inbox: twins, Receipts: twins}})
}

func sendReceiptKeys(s *session.Session) {
	s.Helper()
	var keys []receipt.Key
	for _, k := range keysOf(4) {
		keys = append(keys, receipt.Key{Namespace: countersign.Namespace{EventStore: k[0], Name: k[1]}, Occurrence: k[2], Effect: k[3]})
	}
	s.Exchange(receipt.RecordEffect{Effect: receipt.Effect{Key: keys[len(keys)-1]}})
	for i, key := range keys[:len(keys)-1] {
		s.Send("unknown_receipt", key)
		refusal := receipt.RecordEffect{Effect: receipt.Effect{Key: key}, Response: fmt.Append(nil, i), Reasons: []string{"no"}}
		answer := receipt.AppendWithReceipt{Occurrence: key.Occurrence, Effect: key.Effect, Response: refusal.Response}
		answer.Sequence.Namespace, answer.Sequence.Name = key.Namespace, "orders"
		writes := []any{refusal, answer}
		s.Send(model.Accepted, writes[i%2])
		s.Send(model.Duplicate, writes[1-i%2])
	}
	for _, key := range keys {
		s.Send(model.Duplicate, key)
		s.Send(model.Accepted, receipt.ListReceipts{Namespace: key.Namespace, Occurrences: []string{key.Occurrence}})
	}
	s.CompareAll()
}

// sendTriggerKeys gives twin triggers different numbers of revisions, and renames their newest ones. Each schema
// accepts any object. The last trigger has the fewest revisions, so those of any twin would hide its newest one.
func sendTriggerKeys(s *session.Session) {
	s.Helper()
	keys := keysOf(2)
	register := func(i, revision int, name string) {
		s.Helper()
		one := trigger.Trigger{ID: keys[i][1], Name: name, Schema: fmt.Appendf(nil, `{"maxLength":%d}`, 100*i+revision)}
		s.Send(model.Accepted, trigger.RegisterTriggers{EventStore: keys[i][0], Triggers: []trigger.Trigger{one}})
	}
	for i := range keys {
		revisions := 3
		switch i {
		case 0:
			revisions = 10 // as text, it would come before 2
		case len(keys) - 1:
			revisions = 2
		}
		for revision := 1; revision <= revisions; revision++ {
			register(i, revision, "first name")
		}
		register(i, revisions, twins[i%len(twins)])
	}
	s.CompareAll()
}

// A lane is one trigger in one queue.
type lane struct {
	scope   countersign.Scope
	trigger string
}

// sendJobKeys gives twin lanes jobs with the same ids and the same order key, and different limits. It needs the
// triggers of [sendTriggerKeys]. The lane whose jobs were recorded last is claimed first, so the jobs of any twin would
// get in its way.
func sendJobKeys(s *session.Session) {
	s.Helper()
	base := twins[len(twins)-1]
	lanes := []lane{{countersign.Application(base), base}}
	for _, k := range keysOf(3) {
		lanes = append(lanes, lane{countersign.Namespace{EventStore: k[0], Name: k[1]}.Scope(), k[2]})
	}
	for i, l := range lanes {
		limit := 2
		if i == len(lanes)-1 || l.scope.EventStore == twins[1] || l.scope.Namespace == twins[1] || l.trigger == twins[1] {
			limit = 1 // the last lane differs from most twins, and the two longest twins differ from each other
		}
		s.SetUp(occurrence.ConfigureTrigger{Scope: l.scope, Trigger: l.trigger, LiveLeases: 2, AttemptLimit: limit})
		jobs := sample.WorkOf(l.scope, l.trigger, "first", "second")
		jobs.Records[0].OrderKey, jobs.Records[1].OrderKey = "key", "key"
		s.Send(model.Accepted, s.Met.FitAll(jobs))
	}
	claim := func(l lane) []occurrence.Claimed {
		s.Helper()
		req := occurrence.ClaimOccurrences{Scope: l.scope, Worker: "w", Triggers: []string{l.trigger}}
		return s.Send(model.Accepted, req).Value.([]occurrence.Claimed)
	}
	leases := make([]occurrence.Lease, len(lanes))
	for i, l := range slices.Backward(lanes) {
		leases[i] = claim(l)[0].Lease
	}
	last := len(lanes) - 1
	for _, l := range lanes { // a job is unknown in the queues of its twins
		s.Exchange(occurrence.ReadOccurrence{Scope: l.scope, ID: leases[last].ID})
		s.Exchange(occurrence.RenewLease{Scope: l.scope, Lease: leases[last]})
	}
	for i, l := range lanes {
		s.Send(model.Accepted, occurrence.FailOccurrence{Scope: l.scope, Lease: leases[i], Error: fmt.Sprint("failure ", i)})
	}
	s.DB.Clock.Pass(occurrence.FirstRetry)
	for _, l := range slices.Backward(lanes) {
		claim(l)
	}
	if s.Has.Receipts {
		sendReceiptsOfJobs(s, leases[0].ID, leases[last].ID)
	}
	s.CompareAll()
	sendCounterKeys(s)
	sendOrderKeys(s)
}

// sendReceiptsOfJobs records receipts for jobs in twin namespaces and event stores. A job shows only those of its own
// queue, or those of its whole event store if its queue is the application's.
func sendReceiptsOfJobs(s *session.Session, ofApplication, ofNamespace string) {
	s.Helper()
	for i, k := range keysOf(3) {
		for _, id := range []string{ofApplication, ofNamespace} {
			key := receipt.Key{Namespace: countersign.Namespace{EventStore: k[0], Name: k[1]}, Occurrence: id, Effect: k[2]}
			s.Send(model.Accepted, receipt.RecordEffect{Effect: receipt.Effect{Key: key, Epoch: uint64(i)}})
		}
	}
	base := twins[len(twins)-1]
	s.Send(model.Accepted, occurrence.ReadOccurrence{Scope: countersign.Application(base), ID: ofApplication})
	s.Send(model.Accepted, occurrence.ReadOccurrence{Scope: countersign.Namespace{EventStore: base, Name: base}.Scope(), ID: ofNamespace})
}

// sendCounterKeys records jobs in twin event stores between two requests to one of them, all at the same time. Only the
// store's counter of jobs then keeps them in order.
func sendCounterKeys(s *session.Session) {
	s.Helper()
	base := twins[len(twins)-1]
	queueIn := func(eventStore string) countersign.Scope {
		return countersign.Namespace{EventStore: eventStore, Name: "counted"}.Scope()
	}
	for n, eventStore := range []string{twins[0], base} {
		s.DB.Clock.Pass(time.Second)
		scope := countersign.Namespace{EventStore: eventStore, Name: "ordered"}.Scope()
		batch := sample.Numbered("job", 2*len(twins))
		s.SetUp(occurrence.ConfigureTrigger{Scope: scope, Trigger: base, LiveLeases: 2 * len(batch)})
		s.Send(model.Accepted, sample.WorkOf(scope, base, batch...))
		for _, other := range twins {
			if other != eventStore {
				s.Send(model.Accepted, sample.WorkOf(queueIn(other), base, fmt.Sprint(n)))
			}
		}
		fresh := fmt.Sprint("new event store ", n) // its counter is behind all others
		triggers := []trigger.Trigger{sample.AnyPayload(base)}
		s.Send(model.Accepted, trigger.RegisterTriggers{EventStore: fresh, Triggers: triggers})
		s.Send(model.Accepted, sample.WorkOf(queueIn(fresh), base, "first"))
		s.Send(model.Accepted, sample.WorkOf(scope, base, "after the batch"))
		s.Send(model.Accepted, occurrence.ClaimOccurrences{Scope: scope, Worker: "w", Max: 2 * len(batch)})
	}
}

// sendOrderKeys claims jobs with twin order keys one at a time. None of them waits for another.
func sendOrderKeys(s *session.Session) {
	s.Helper()
	jobs := newJobs(s, twins...)
	for i, key := range twins {
		jobs.Records[i].OrderKey = key
	}
	s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: len(twins)})
	s.Send(model.Accepted, s.Met.FitAll(jobs))
	for range twins {
		s.Send(model.Accepted, occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w"})
	}
}

// sendSequenceKeys is [sendKeys] for events. Twin sequences get the same sources and the same unique values. Each step
// comes to the last sequence last, so a statement that reaches too far damages a twin that no later write mends.
func sendSequenceKeys(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.DB.Clock.Pass(sample.Century)
	var all []eventlog.Sequence
	for _, k := range keysOf(3) {
		all = append(all, eventlog.Sequence{Namespace: countersign.Namespace{EventStore: k[0], Name: k[1]}, Name: k[2]})
	}
	last := all[len(all)-1]
	check := func() {
		s.Helper()
		for _, q := range all {
			askForValues(s, q)
		}
	}

	for i, eventStore := range twins {
		own := eventlog.EventType{ID: "own", Schema: fmt.Appendf(nil, `{"const":%d}`, i)}
		if i == 0 {
			own.Schema = fmt.Appendf(nil, `{"const":%q}`, strings.Repeat("x", over16Bits))
		}
		s.Send(model.Accepted, eventlog.RegisterEventTypes{EventStore: eventStore, Types: append([]eventlog.EventType{own}, sample.StandardTypes...)})
		s.Send(model.Accepted, uniqueProperties(eventStore, "one"))
	}
	for i, q := range all {
		fillSequence(s, q, i)
	}
	s.CompareAll()
	for _, q := range all {
		ofSource := eventlog.Filter{Source: "first"}
		s.Send(model.Accepted, eventlog.ReadEvents{Sequence: q, Filter: ofSource})
		s.Send(model.Accepted, eventlog.ReadTail{Sequence: q, Filter: ofSource})
		s.Send(model.Accepted, eventlog.ReadTail{Sequence: q})
	}

	// The source gives up one of its two values at a time, and keeps the other.
	for _, content := range []string{`{"one":"moved","two":"b"}`, `{"one":"moved","two":"moved"}`} {
		s.Send(model.Accepted, appendTo(last, sample.Event(sample.Renamed, "first", content)))
		check()
	}
	sendSourceKeys(s, eventlog.Sequence{Namespace: last.Namespace, Name: "twin sources"})

	// Each append now rebuilds the index of its sequence, in which a source holds a value that is no longer covered.
	for _, eventStore := range twins {
		s.Send(model.Accepted, uniqueProperties(eventStore, "three"))
	}
	for _, q := range all {
		s.Send(model.Accepted, appendTo(q, sample.Event(sample.Closed, "nobody", `1`)))
	}
	check()

	dropTwin(s, all)
	check()
}

func appendTo(q eventlog.Sequence, events ...eventlog.Event) eventlog.AppendEvents {
	return eventlog.AppendEvents{Sequence: q, Events: events}
}

// uniqueProperties registers three constraints: on a property of choice, on the property "two", and on the type noted.
func uniqueProperties(eventStore, property string) eventlog.RegisterConstraints {
	chosen, two := onProperties(property), onProperties("two")
	two.Name = "two"
	once := eventlog.Constraint{Name: "once", Kind: eventlog.UniqueEventType, Covers: []eventlog.Covered{{Type: sample.Noted}}}
	return eventlog.RegisterConstraints{EventStore: eventStore, Constraints: []eventlog.Constraint{chosen, two, once}}
}

// fillSequence gives the sequence with the index i a length and contents of its own. The values "a" and "b" have the
// same holder in each sequence, and "c" has another one in each.
func fillSequence(s *session.Session, q eventlog.Sequence, i int) {
	s.Helper()
	req := appendTo(q, sample.Event(sample.Renamed, fmt.Sprint("holder ", i), `{"one":"c","three":"d"}`))
	for range len(keysOf(3)) - i { // the last sequence is the shortest, so a read of its tail would find any twin
		req.Events = append(req.Events, sample.Event(sample.Closed, "nobody", fmt.Sprint(i)))
	}
	req.Events = append(req.Events, sample.Event(sample.Renamed, "first", `{"one":"a","two":"b"}`), sample.Event(sample.Noted, "first", fmt.Sprint(i)))
	if s.Has.Receipts {
		s.Send(model.Accepted, receipt.AppendWithReceipt{AppendEvents: req, Occurrence: "o", Effect: q.Name})
		return
	}
	s.Send(model.Accepted, req)
}

// askForValues sends an append that is always refused, because its last event has no registered type. Its violations
// show who holds each value, which no read can tell.
func askForValues(s *session.Session, q eventlog.Sequence) {
	s.Helper()
	s.Send(model.Violations, appendTo(q,
		sample.Event(sample.Renamed, "asks for a", `{"one":"a","three":"a"}`),
		sample.Event(sample.Renamed, "asks for b", `{"two":"b"}`),
		sample.Event(sample.Renamed, "asks for c", `{"one":"c","three":"d"}`),
		sample.Event(sample.Noted, "first", `1`),
		sample.Event("unregistered", "first", `1`),
	))
}

// sendSourceKeys lets twin sources hold a value each. Only the last one gives its value up.
func sendSourceKeys(s *session.Session, q eventlog.Sequence) {
	s.Helper()
	var rivals []eventlog.Event
	for i, source := range twins {
		content := fmt.Sprintf(`{"one":%d}`, i)
		s.Send(model.Accepted, appendTo(q, sample.Event(sample.Renamed, source, content), sample.Event(sample.Noted, source, `1`)))
		rivals = append(rivals, sample.Event(sample.Renamed, fmt.Sprint("rival ", i), content), sample.Event(sample.Noted, source, `1`))
	}
	s.Send(model.Accepted, appendTo(q, sample.Event(sample.Closed, twins[len(twins)-1], `1`)))
	s.Send(model.Violations, appendTo(q, rivals...))
}

// dropTwin drops the namespace of the last sequence, and uses it again. It must begin afresh, also with the default
// limits of its queue, and the queues of its twins must still work, with new jobs behind the old ones.
func dropTwin(s *session.Session, all []eventlog.Sequence) {
	s.Helper()
	last := all[len(all)-1]
	var scopes []countersign.Scope
	if s.Met.Meets(suite.NeedJobs) {
		for _, q := range all {
			scopes = suite.AppendNew(scopes, q.Namespace.Scope())
		}
		for _, eventStore := range twins {
			s.Send(model.Accepted, trigger.RegisterTriggers{EventStore: eventStore, Triggers: []trigger.Trigger{sample.AnyPayload("a")}})
		}
	}
	claim := func(scope countersign.Scope, most int) {
		s.Helper()
		s.Send(model.Accepted, occurrence.ClaimOccurrences{Scope: scope, Worker: "w", Max: most})
	}
	for _, scope := range slices.Backward(scopes) { // so the jobs that stay have the highest numbers
		s.SetUp(occurrence.ConfigureTrigger{Scope: scope, Trigger: "a", LiveLeases: 2})
		s.Send(model.Accepted, sample.WorkOf(scope, "a", "1", "2"))
		claim(scope, 1)
	}

	s.Send(model.Accepted, last.Namespace)
	s.CompareAll()
	fillSequence(s, last, 0)
	for _, scope := range scopes {
		switch scope {
		case last.Namespace.Scope():
			s.Send(model.Accepted, sample.WorkOf(scope, "a", "1", "2"))
		case scopes[0]: // only in one twin, because a new job would mend a queue that has lost its state
			s.Send(model.Accepted, sample.WorkOf(scope, "a", "after the drop"))
		}
		claim(scope, 2)
	}
}
