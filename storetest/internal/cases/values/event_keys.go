package values

import (
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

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
