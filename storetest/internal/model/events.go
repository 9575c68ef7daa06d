package model

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jsonschema"
)

// definitions are those of one event store.
type definitions struct {
	eventlog.Definitions // what ReadDefinitions must return
	Types                []eventlog.EventType
	Rules                []rule
	Removed              []string // names of constraints that were removed
}

// revise replaces the definitions of an event store. What differs from before gets the next revision.
func (m *Model) revise(eventStore string, d definitions, constraints bool) Answer {
	before := m.Stores[eventStore]
	next := before.Revision + 1
	d.All = nil
	for _, r := range d.Rules {
		body, _ := json.Marshal(r.Constraint)
		d.All = append(d.All, eventlog.Definition{Kind: eventlog.ConstraintDefinition, Name: r.Name, Body: CanonicalConstraint(body)})
	}
	for _, name := range d.Removed {
		d.All = append(d.All, eventlog.Definition{Kind: eventlog.ConstraintDefinition, Name: name})
	}
	for _, t := range d.Types {
		d.All = append(d.All, eventlog.Definition{Kind: eventlog.EventTypeDefinition, Name: t.ID, Generation: t.Generation, Body: t.Schema})
	}
	slices.SortFunc(d.All, compareDefinitions)
	changed := false
	for i, one := range d.All {
		var old eventlog.Definition
		if at, known := slices.BinarySearchFunc(before.All, one, compareDefinitions); known {
			old = before.All[at]
		}
		one.First, one.Changed = old.First, old.Changed
		if old.First == 0 || string(old.Body) != string(one.Body) {
			one.First, one.Changed, changed = cmp.Or(old.First, next), next, true
		}
		d.All[i] = one
	}
	if !changed {
		return Answer{Value: eventlog.Registered{Revision: before.Revision}}
	}
	if d.Revision = next; constraints {
		d.Constraints = next
	}
	m.Stores[eventStore] = d
	return Answer{Value: eventlog.Registered{Revision: next, Changed: true}}
}

func compareDefinitions(a, b eventlog.Definition) int {
	return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Generation, b.Generation))
}

func (m *Model) registerTypes(r eventlog.RegisterEventTypes) Answer {
	d := m.Stores[r.EventStore]
	d.Types = slices.Clone(d.Types)
	for _, t := range r.Types {
		t.Generation = max(t.Generation, 1)
		i := d.typeOf(t.ID, t.Generation)
		if i < 0 {
			d.Types = append(d.Types, t)
		} else if !sameJSON(d.Types[i].Schema, t.Schema) {
			return Answer{Err: &eventlog.SchemaChangedError{Type: t.ID, Generation: t.Generation}}
		}
	}
	return m.revise(r.EventStore, d, false)
}

func (d definitions) typeOf(id string, generation uint32) int {
	return slices.IndexFunc(d.Types, func(t eventlog.EventType) bool { return t.ID == id && t.Generation == generation })
}

// knowsTypesOf reports whether all event types of a constraint are registered.
func (d definitions) knowsTypesOf(c eventlog.Constraint) bool {
	unknown := slices.Clone(c.RemovedBy)
	for _, covered := range c.Covers {
		unknown = append(unknown, covered.Type)
	}
	for _, t := range d.Types {
		unknown = slices.DeleteFunc(unknown, func(id string) bool { return id == t.ID })
	}
	return len(unknown) == 0
}

func (m *Model) registerConstraints(r eventlog.RegisterConstraints) Answer {
	d := m.Stores[r.EventStore]
	d.Rules, d.Removed = slices.Clone(d.Rules), slices.Clone(d.Removed)
	without := func(name string) {
		d.Rules = slices.DeleteFunc(d.Rules, func(o rule) bool { return o.Name == name })
	}
	for _, c := range r.Constraints {
		if !d.knowsTypesOf(c) {
			return Answer{Err: &countersign.MalformedError{Field: fmt.Sprintf("constraint %.80q", c.Name)}}
		}
		without(c.Name)
		d.Rules = append(d.Rules, rule{c})
		d.Removed = slices.DeleteFunc(d.Removed, func(name string) bool { return name == c.Name })
	}
	for _, name := range r.Remove {
		n := len(d.Rules)
		if without(name); len(d.Rules) < n {
			d.Removed = append(d.Removed, name)
		}
	}
	slices.SortFunc(d.Rules, func(a, b rule) int { return strings.Compare(a.Name, b.Name) })
	return m.revise(r.EventStore, d, true)
}

// append checks a batch and appends it if nothing refuses it.
func (m *Model) append(r eventlog.AppendEvents) (eventlog.Appended, error) {
	q := r.Sequence.Named()
	all := m.Events[q]
	if found, err := m.Violations(q, r.Events); err != nil || len(found) > 0 {
		if err == nil {
			err = &eventlog.ViolationsError{Violations: found}
		}
		return eventlog.Appended{}, err
	}
	var violated []eventlog.ScopeViolation
	for _, scope := range r.Scopes {
		shorter := uint64(len(all)) < scope.Expected.Length()
		if number, ok := highest(all, scope); ok || shorter {
			violated = append(violated, eventlog.ScopeViolation{Scope: scope, Expected: scope.Expected, Actual: number, Shorter: shorter})
		}
	}
	if len(violated) > 0 {
		return eventlog.Appended{}, &eventlog.ScopesViolatedError{Violations: violated}
	}
	a := eventlog.Appended{Sequence: q.Name, Count: len(r.Events)}
	if len(r.Events) == 0 {
		return a, nil
	}
	a.First = uint64(len(all))
	a.Last = a.First + uint64(len(r.Events)) - 1
	all = slices.Clip(all)
	for _, e := range r.Events {
		all = append(all, eventlog.Recorded{Number: uint64(len(all)), Event: m.stored(e)})
	}
	m.Events[q] = all
	return a, nil
}

// stored returns the event as the store must return it.
func (m *Model) stored(e eventlog.Event) eventlog.Event {
	e.Generation = max(e.Generation, 1)
	if e.Occurred.IsZero() {
		e.Occurred = m.Now()
	}
	e.Occurred = Microseconds(e.Occurred)
	var tags []eventlog.Tag
	for _, t := range e.Tags {
		if !slices.Contains(tags, t) {
			tags = append(tags, t)
		}
	}
	e.Tags = tags
	return e
}

// Violations checks all events: first the schemas of all, then the constraints of those that passed.
func (m *Model) Violations(q eventlog.Sequence, events []eventlog.Event) ([]eventlog.Violation, error) {
	d := m.Stores[q.Namespace.EventStore]
	held := make([][]heldValue, len(d.Rules))
	for i, r := range d.Rules {
		for _, e := range m.Events[q] {
			held[i] = r.heldAfter(held[i], e.Event, e.Number, false)
		}
	}
	var all []eventlog.Violation
	for i, e := range events {
		e.Generation = max(e.Generation, 1)
		found, err := d.schemaViolations(i, e)
		if err != nil {
			return nil, err
		}
		if len(found) == 0 {
			for k, r := range d.Rules {
				if h, refused := r.conflictWith(held[k], e); refused {
					v := eventlog.Violation{Event: i, Kind: eventlog.UniqueValueViolation, EventType: e.Type, Generation: e.Generation, Constraint: r.Name, Holder: h.number, InBatch: h.inBatch}
					v.Message = "what must be unique is taken"
					if r.Kind == eventlog.UniqueEventType {
						v.Kind = eventlog.UniqueEventTypeViolation
					}
					found = append(found, v)
				}
			}
			if len(found) == 0 {
				for k, r := range d.Rules {
					held[k] = r.heldAfter(held[k], e, 0, true)
				}
			}
		}
		all = append(all, found...)
	}
	return all, nil
}

func (d definitions) schemaViolations(i int, e eventlog.Event) ([]eventlog.Violation, error) {
	n := d.typeOf(e.Type, e.Generation)
	if n < 0 {
		v := eventlog.Violation{Event: i, Kind: eventlog.UnknownEventType, EventType: e.Type, Generation: e.Generation}
		v.Message = "its type is not registered"
		return []eventlog.Violation{v}, nil
	}
	if string(d.Types[n].Schema) == "true" {
		return nil, nil
	}
	schema, err := jsonschema.Compile(d.Types[n].Schema)
	if err != nil {
		return nil, err
	}
	problems, err := schema.Validate(e.Content)
	if err != nil {
		return nil, &countersign.MalformedError{Field: "content", Reason: err.Error()}
	}
	var found []eventlog.Violation
	for _, p := range problems {
		found = append(found, eventlog.Violation{Event: i, Kind: eventlog.SchemaViolation, EventType: e.Type, Generation: e.Generation, Pointer: p.Pointer, Keyword: p.Keyword, Message: p.Message})
	}
	return found, nil
}

// highest returns the highest event number that violates the scope.
func highest(all []eventlog.Recorded, s eventlog.Scope) (number uint64, violated bool) {
	last, some := s.Expected.Number()
	for _, e := range all {
		if (!some || e.Number > last) && matches(s.Filter(), e.Event) {
			number, violated = e.Number, true
		}
	}
	return number, violated
}

// matches reports whether the filter selects the event.
func matches(f eventlog.Filter, e eventlog.Event) bool {
	for _, part := range [][2]string{{f.Source, e.Source}, {f.SourceType, e.SourceType}, {f.StreamType, e.StreamType}, {f.StreamID, e.StreamID}, {f.Subject, e.Subject}} {
		if part[0] != "" && part[0] != part[1] {
			return false
		}
	}
	if len(f.EventTypes) > 0 && !slices.Contains(f.EventTypes, e.Type) {
		return false
	}
	for _, wanted := range f.Tags {
		if slices.Contains(e.Tags, wanted) {
			return true
		}
	}
	return len(f.Tags) == 0
}

// checkNumber returns the error for a caller whose numbers do not belong to the sequence. In the model,
// each sequence with events has the incarnation 1: see [Answered].
func (m *Model) checkNumber(q eventlog.Sequence, from, incarnation uint64) error {
	t := m.tail(eventlog.ReadTail{Sequence: q})
	if incarnation != 0 && incarnation != t.Incarnation {
		return &eventlog.IncarnationError{Sequence: q.Named(), Expected: incarnation, Actual: t.Incarnation}
	}
	if from > t.Next {
		return &eventlog.AheadError{Sequence: q.Named(), From: from, Next: t.Next}
	}
	return nil
}

// page returns the page that ReadEvents must return.
func (m *Model) page(r eventlog.ReadEvents) eventlog.Page {
	all := m.Events[r.Sequence.Named()]
	end := uint64(len(all))
	if r.Before > 0 {
		end = min(end, r.Before)
	}
	t := m.tail(eventlog.ReadTail{Sequence: r.Sequence})
	page := eventlog.Page{Tail: t.Next, Incarnation: t.Incarnation}
	size := 0
	for n := r.From; n < end; n++ {
		e := all[n]
		if !matches(r.Filter, e.Event) {
			continue
		}
		size += e.Size()
		if len(page.Events) == cmp.Or(r.Limit, eventlog.DefaultPageLimit) || len(page.Events) > 0 && size > eventlog.MaxPageBytes {
			page.Next = page.Events[len(page.Events)-1].Number + 1
			return page
		}
		page.Events = append(page.Events, e)
	}
	page.Next, page.End = max(end, r.From), true
	return page
}

func (m *Model) tail(r eventlog.ReadTail) eventlog.Tail {
	all := m.Events[r.Sequence.Named()]
	t := eventlog.Tail{Next: uint64(len(all)), Incarnation: uint64(min(len(all), 1))}
	for _, e := range all {
		if matches(r.Filter, e.Event) {
			t.Last, t.Found = e.Number, true
		}
	}
	return t
}
