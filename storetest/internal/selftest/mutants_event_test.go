package selftest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/text/unicode/norm"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
)

type (
	appending  = eventlog.AppendEvents
	violation  = eventlog.Violation
	constraint = eventlog.Constraint
)

// batches returns a fault that changes batches that the contract allows, with and without a receipt.
func batches(change func(r *appending)) fault {
	alone := sends(func(_ *broken, r *appending) {
		if isValid(*r) {
			change(r)
		}
	})
	return alone.and(sends(func(_ *broken, r *receipt.AppendWithReceipt) {
		if isValid(*r) {
			change(&r.AppendEvents)
		}
	}))
}

// events returns a fault that changes each event of a valid batch.
func events(change func(e *eventlog.Event)) fault {
	return batches(func(r *appending) {
		for i := range r.Events {
			change(&r.Events[i])
		}
	})
}

// showsEvents returns a fault that changes each event that is read.
func showsEvents(change func(e *eventlog.Event)) fault {
	return shows(func(page *eventlog.Page) {
		for i := range page.Events {
			change(&page.Events[i].Event)
		}
	})
}

// reads returns a fault that changes valid requests to read events.
func reads(change func(r *eventlog.ReadEvents)) fault {
	return sends(func(_ *broken, r *eventlog.ReadEvents) {
		if isValid(*r) {
			change(r)
		}
	})
}

// tells returns a fault that changes the violations of a batch. None means success.
func tells(change func(all []violation) []violation) fault {
	return fails(func(e *eventlog.ViolationsError) error {
		if all := change(slices.Clone(e.Violations)); len(all) > 0 {
			return &eventlog.ViolationsError{Violations: all}
		}
		return nil
	})
}

// overlooks returns a fault that does not find some violations.
func overlooks(such func(v violation) bool) fault {
	return tells(func(all []violation) []violation { return slices.DeleteFunc(all, such) })
}

// scopes returns a fault that looks for other scopes than those of the request.
func scopes(change func(s *eventlog.Scope)) fault {
	return instead(func(_ context.Context, _ *broken, r appending, next func(appending) (any, error)) (any, error) {
		other := deep.Clone(r)
		for i := range other.Scopes {
			if isValid(r) {
				change(&other.Scopes[i])
			}
		}
		a, err := next(other)
		if e, ok := errors.AsType[*eventlog.ScopesViolatedError](err); ok {
			for i, v := range e.Violations {
				at := slices.IndexFunc(other.Scopes, func(s eventlog.Scope) bool { return deep.Text(s) == deep.Text(v.Scope) })
				e.Violations[i].Scope, e.Violations[i].Expected = r.Scopes[at], r.Scopes[at].Expected
			}
		}
		return a, err
	})
}

func isUnique(v violation) bool {
	return v.Kind == eventlog.UniqueValueViolation || v.Kind == eventlog.UniqueEventTypeViolation
}

var eventMutants = []mutant{
	{"has a column for tags that is a byte too short", inLongestNames, cuts("event_tags.tag")},
	{"does not notice that a sequence has become shorter", inEvents, sends(func(_ *broken, r *appending) {
		for i, s := range r.Scopes {
			if n, seen := s.Expected.Number(); seen {
				r.Scopes[i].Expected = eventlog.Seen(n)
			} else if s.Expected.Length() > 0 {
				r.Scopes[i].Expected = eventlog.NoneYet()
			}
		}
	})},
	// Numbers and batches.
	{"numbers begin at one", inEvents + " fixtures/sequence", shows(func(a *eventlog.Appended) {
		if a.Count > 0 {
			a.First, a.Last = a.First+1, a.Last+1
		}
	})},
	{"an empty batch has a number", inEvents, shows(func(a *eventlog.Appended) { a.Count = max(a.Count, 1) })},
	{"appends a batch one by one", inEvents, instead(func(_ context.Context, _ *broken, r appending, next func(appending) (any, error)) (any, error) {
		for len(r.Events) > 1 && isValid(r) {
			one := r
			one.Events = r.Events[:1]
			if a, err := next(one); err != nil {
				return a, err
			}
			r.Events, r.Scopes = r.Events[1:], nil
		}
		return next(r)
	})},
	{"a refused batch takes a number", inEvents, instead(func(_ context.Context, _ *broken, r appending, next func(appending) (any, error)) (any, error) {
		a, err := next(r)
		if model.Is[*eventlog.ViolationsError](err) {
			_, _ = next(appending{Sequence: r.Sequence, Events: sample.Notes(1)})
		}
		return a, err
	})},
	{"sorts a batch by source", inEvents, batches(func(r *appending) {
		slices.SortStableFunc(r.Events, func(a, b eventlog.Event) int { return strings.Compare(a.Source, b.Source) })
	})},
	{"folds the names of sequences", inNames, batches(func(r *appending) { r.Sequence.Name = strings.ToLower(r.Sequence.Name) })},
	{"joins the parts of a sequence's name", inNames, batches(func(r *appending) {
		if before, after, ok := strings.Cut(r.Sequence.Namespace.Name, "/"); ok {
			r.Sequence.Namespace.Name, r.Sequence.Name = before, after+"/"+r.Sequence.Name
		}
	})},
	{"keeps 900 events of a batch", inLargest, batches(func(r *appending) { r.Events = r.Events[:min(900, len(r.Events))] })},

	// Events.
	{"loses the causation id", inNames, showsEvents(func(e *eventlog.Event) { e.CausationID = "" })},
	{"compacts contents", inEvents + " " + inContents, showsEvents(func(e *eventlog.Event) { e.Content = compact(e.Content) })},
	{"replaces halves of surrogate pairs", inContents, showsEvents(func(e *eventlog.Event) { e.Content = bytes.ReplaceAll(e.Content, []byte(`\ud800`), []byte("\ufffd")) })},
	{"keeps milliseconds", inEvents + " " + inNumbers, showsEvents(func(e *eventlog.Event) { e.Occurred = e.Occurred.Truncate(time.Millisecond) })},
	{"returns local times", inNumbers, showsEvents(func(e *eventlog.Event) { e.Occurred = e.Occurred.In(time.FixedZone("here", 3600)) })},
	{"sorts tags", inEvents, showsEvents(func(e *eventlog.Event) {
		slices.SortFunc(e.Tags, func(a, b eventlog.Tag) int { return strings.Compare(a.Name, b.Name) })
	})},
	{"normalises ids", inNames, showsEvents(func(e *eventlog.Event) { e.Source, e.Subject = norm.NFC.String(e.Source), norm.NFC.String(e.Subject) })},
	{"has a wrong time zone", "events/have_the_time_of_the_store", events(func(e *eventlog.Event) {
		if e.Occurred.IsZero() {
			e.Occurred = time.Now().Add(time.Hour)
		}
	})},
	{"truncates tags to 255 bytes", inNames, showsEvents(func(e *eventlog.Event) {
		for i, t := range e.Tags {
			e.Tags[i].Value = t.Value[:min(len(t.Value), 255)]
		}
	})},
	{"accepts what is malformed", inMalformed, fails(func(*countersign.MalformedError) error { return nil })},

	// Event types.
	{"accepts unknown types", inEvents + " fixtures/schema_and_constraint", overlooks(func(v violation) bool { return v.Kind == eventlog.UnknownEventType })},
	{"checks no schema", inEvents, overlooks(func(v violation) bool { return v.Kind == eventlog.SchemaViolation })},
	{"reports the first event's violations alone", inEvents, tells(func(all []violation) []violation {
		return slices.DeleteFunc(all, func(v violation) bool { return v.Event != all[0].Event })
	})},
	{"reports one violation of each event", inConstraints, tells(func(all []violation) []violation {
		return slices.CompactFunc(all, func(a, b violation) bool { return a.Event == b.Event })
	})},
	{"forgets where a violation is", inEvents, tells(func(all []violation) []violation {
		for i := range all {
			all[i].Pointer = ""
		}
		return all
	})},
	{"has one generation", inEvents, events(func(e *eventlog.Event) { e.Generation = min(e.Generation, 1) })},
	{"each registration is a revision", inEvents, returns(func(_ *broken, _ eventlog.RegisterEventTypes, r *eventlog.Registered, err *error) {
		r.Changed = *err == nil
	})},
	{"keeps the old schema silently", inEvents, fails(func(*eventlog.SchemaChangedError) error { return nil })},
	{"registers one type after another", inEvents, instead(func(_ context.Context, _ *broken, r eventlog.RegisterEventTypes, next func(eventlog.RegisterEventTypes) (any, error)) (any, error) {
		for len(r.Types) > 1 && len(r.Types) < len(sample.StandardTypes) && isValid(r) {
			one := r
			one.Types = r.Types[len(r.Types)-1:]
			if a, err := next(one); err != nil {
				return a, err
			}
			r.Types = r.Types[:len(r.Types)-1]
		}
		return next(r)
	})},
	{"does not name the bad schema", inMalformed, fails(func(*eventlog.SchemaError) error {
		return &countersign.MalformedError{Field: "schema", Reason: "is bad"}
	})},
	{"folds the names of event stores", inNames, sends(func(_ *broken, r *eventlog.RegisterEventTypes) { r.EventStore = strings.ToLower(r.EventStore) })},
	{"lists definitions in any order", inEvents, shows(func(d *eventlog.Definitions) { slices.Reverse(d.All) })},

	// Scopes.
	{"ignores scopes", inEvents + " fixtures/concurrency_scope", fails(func(*eventlog.ScopesViolatedError) error { return nil })},
	{"a scope that expects nothing expects number zero", inEvents, scopes(func(s *eventlog.Scope) {
		if _, seen := s.Expected.Number(); !seen {
			s.Expected = eventlog.Seen(0)
		}
	})},
	{"a scope expects exactly its number", inEvents, instead(func(ctx context.Context, b *broken, r appending, next func(appending) (any, error)) (any, error) {
		a, err := next(r)
		for _, s := range r.Scopes {
			tail, _ := b.Backend.ReadTail(ctx, eventlog.ReadTail{Sequence: r.Sequence, Filter: s.Filter()})
			if n, seen := s.Expected.Number(); seen && tail.Last < n && err == nil {
				return nil, &eventlog.ScopesViolatedError{Violations: []eventlog.ScopeViolation{{Scope: s, Expected: s.Expected, Actual: tail.Last}}}
			}
		}
		return a, err
	})},
	{"forgets the stream id of a scope", inEvents, scopes(func(s *eventlog.Scope) { s.StreamID = "" })},
	{"looks at the first type of a scope", inEvents, scopes(func(s *eventlog.Scope) { s.EventTypes = s.EventTypes[:min(1, len(s.EventTypes))] })},
	{"folds the sources of scopes", inEvents + " " + inNames, scopes(func(s *eventlog.Scope) { s.Source = strings.ToLower(s.Source) })},
	{"looks for sources by a pattern", inNames, scopes(func(s *eventlog.Scope) {
		if s.Source == "%" {
			s.Source = ""
		}
	})},
	{"reports the first scope alone", inEvents, fails(func(e *eventlog.ScopesViolatedError) error {
		return &eventlog.ScopesViolatedError{Violations: e.Violations[:1]}
	})},
	{"checks the scopes first", inEvents, instead(func(ctx context.Context, b *broken, r appending, next func(appending) (any, error)) (any, error) {
		a, err := next(r)
		if model.Is[*eventlog.ViolationsError](err) {
			if first := dry(ctx, b, appending{Sequence: r.Sequence, Scopes: r.Scopes}); first != nil {
				err = first
			}
		}
		return a, err
	})},
	{"a scope sees its own batch", inEvents, instead(func(_ context.Context, _ *broken, r appending, next func(appending) (any, error)) (any, error) {
		if !isValid(r) || len(r.Events) < 2 {
			return next(r)
		}
		last := r
		r.Events, r.Scopes, last.Events = r.Events[:1], nil, r.Events[1:]
		if a, err := next(r); err != nil {
			return a, err
		}
		return next(last)
	})},

	// Pages.
	{"a page's next one begins at its last event", inEvents, shows(func(p *eventlog.Page) {
		if !p.End {
			p.Next--
		}
	})},
	{"a full page is never the last one", inEvents, returns(func(_ *broken, r eventlog.ReadEvents, p *eventlog.Page, _ *error) {
		p.End = p.End && len(p.Events) != r.Limit
	})},
	{"ignores the end of a page", inEvents, reads(func(r *eventlog.ReadEvents) { r.Before = 0 })},
	{"filters by no source type", inEvents, reads(func(r *eventlog.ReadEvents) { r.Filter.SourceType = "" })},
	{"a plain tag is a named one", inEvents, reads(func(r *eventlog.ReadEvents) {
		for _, t := range r.Filter.Tags {
			if t.Name == "" {
				r.Filter.Tags = append(r.Filter.Tags, eventlog.Tag{Name: t.Value})
			}
		}
	})},
	{"all tags must match", inEvents, returns(func(_ *broken, r eventlog.ReadEvents, p *eventlog.Page, _ *error) {
		p.Events = slices.DeleteFunc(p.Events, func(e eventlog.Recorded) bool {
			return slices.ContainsFunc(r.Filter.Tags, func(t eventlog.Tag) bool { return !slices.Contains(e.Tags, t) })
		})
	})},
	{"the limit counts what the filter leaves out", inEvents, reads(func(r *eventlog.ReadEvents) {
		if end := r.From + uint64(r.Limit); r.Limit > 0 && !r.Filter.Empty() && (r.Before == 0 || r.Before > end) {
			r.Before = end
		}
	})},
	{"a page has any number of bytes", inLargest, instead(func(_ context.Context, _ *broken, r eventlog.ReadEvents, next func(eventlog.ReadEvents) (any, error)) (any, error) {
		v, err := next(r)
		page, _ := v.(eventlog.Page)
		for err == nil && !page.End && len(page.Events) != cmp.Or(r.Limit, eventlog.DefaultPageLimit) {
			r.From = page.Next
			v, err = next(r)
			more, _ := v.(eventlog.Page)
			more.Events = append(page.Events, more.Events...)
			page = more
		}
		return page, err
	})},
	{"a page has no default limit", inLargest, reads(func(r *eventlog.ReadEvents) {
		if r.Limit == 0 {
			r.Limit = eventlog.MaxPageLimit
		}
	})},
	{"the tail ignores its filter", inEvents, sends(func(_ *broken, r *eventlog.ReadTail) { r.Filter = eventlog.Filter{} })},
	{"wakes those who wait too early", "events/wake_those_who_wait", instead(func(context.Context, *broken, eventlog.AwaitEvents, func(eventlog.AwaitEvents) (any, error)) (any, error) {
		return nil, nil
	})},
	{"wakes those who wait one event later", "events/wake_those_who_wait", instead(func(ctx context.Context, b *broken, r eventlog.AwaitEvents, _ func(eventlog.AwaitEvents) (any, error)) (any, error) {
		r.From++
		ctx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		defer cancel()
		return nil, b.Backend.AwaitEvents(ctx, r)
	})},

	// Namespaces.
	{"a drop leaves receipts", inEvents + " fixtures/first_writer_wins concurrency/drop_leaves_no_receipt_without_its_events", instead(func(ctx context.Context, b *broken, ns countersign.Namespace, next func(countersign.Namespace) (any, error)) (any, error) {
		left, _ := b.Backend.ListReceipts(ctx, receipt.ListReceipts{Namespace: ns, Occurrences: []string{"o", "o1", "o2", "o3", "sale-1", "0 0", "1 1", "2 2", "0 3"}})
		d, err := next(ns)
		for _, r := range left {
			_, _ = b.Backend.RecordEffect(ctx, receipt.RecordEffect{Effect: receipt.Effect{Key: r.Key, Epoch: r.Epoch}, Reasons: r.Reasons, Response: r.Response})
		}
		return d, err
	})},
	{"numbers go on after a drop", inEvents, instead(func(ctx context.Context, b *broken, ns countersign.Namespace, next func(countersign.Namespace) (any, error)) (any, error) {
		d, err := next(ns)
		if isValid(ns) {
			_, _ = b.Backend.AppendEvents(ctx, appending{Sequence: eventlog.Sequence{Namespace: ns, Name: "orders"}, Events: sample.Notes(1)})
		}
		return d, err
	})},
	{"a drop counts no events", inEvents, shows(func(d *eventlog.Dropped) { d.Events = 0 })},
	{"a drop removes constraints", inEvents, instead(func(ctx context.Context, b *broken, ns countersign.Namespace, next func(countersign.Namespace) (any, error)) (any, error) {
		_, _ = b.Backend.RegisterConstraints(ctx, eventlog.RegisterConstraints{EventStore: ns.EventStore, Remove: []string{"c1", "c2"}})
		return next(ns)
	})},
	{"reads the last match of a tail after its next number", "concurrency/tail_is_read_from_one_snapshot", returns(func(b *broken, r eventlog.ReadTail, res *eventlog.Tail, _ *error) {
		pause()
		later, _ := b.Backend.ReadTail(b.data.ended, r)
		res.Last = later.Last
	})},
}

// judges returns a fault that compares the contents of renamed events in another form. It stores them
// in that form and returns what was sent.
func judges(change func(content string) string) fault {
	key := func(q eventlog.Sequence, n uint64) string { return fmt.Sprint("content ", q.Named(), n) }
	return instead(func(_ context.Context, b *broken, r appending, next func(appending) (any, error)) (any, error) {
		other := deep.Clone(r)
		for i, e := range r.Events {
			if e.Type == sample.Renamed && isValid(r) {
				other.Events[i].Content = []byte(change(string(e.Content)))
			}
		}
		v, err := next(other)
		if a, ok := v.(eventlog.Appended); ok && err == nil {
			for i, e := range r.Events {
				b.data.put(key(r.Sequence, a.First+uint64(i)), bytes.Clone(e.Content))
			}
		}
		return v, err
	}).and(returns(func(b *broken, r eventlog.ReadEvents, page *eventlog.Page, _ *error) {
		for i, e := range page.Events {
			if content, ok := b.data.get(key(r.Sequence, e.Number)).([]byte); ok {
				page.Events[i].Content = bytes.Clone(content)
			}
		}
	}))
}

// judgesMembers is like judges. It changes the members of an object one by one.
func judgesMembers(change func(json.RawMessage) json.RawMessage) fault {
	return judges(func(content string) string {
		var members map[string]json.RawMessage
		if json.Unmarshal([]byte(content), &members) != nil {
			return content
		}
		for name, v := range members {
			members[name] = change(v)
		}
		changed, _ := json.Marshal(members)
		return string(changed)
	})
}

// constrains returns a fault that registers other constraints, and returns the original ones.
func constrains(change func(c *constraint)) fault {
	return sends(func(b *broken, r *eventlog.RegisterConstraints) {
		for i, c := range r.Constraints {
			if body, _ := json.Marshal(c); isValid(*r) {
				b.data.put("constraint "+c.Name, body)
				change(&r.Constraints[i])
			}
		}
	}).and(returns(func(b *broken, _ model.ReadDefinitions, d *eventlog.Definitions, _ *error) {
		for i, one := range d.All {
			if sent, ok := b.data.get("constraint " + one.Name).([]byte); ok && one.Kind == eventlog.ConstraintDefinition && len(one.Body) > 0 {
				d.All[i].Body = bytes.Clone(sent)
			}
		}
	}))
}

// refuses returns a fault that refuses batches because of an event before.
func refuses(such func(stored, sent eventlog.Event) bool) fault {
	return instead(func(ctx context.Context, b *broken, r appending, next func(appending) (any, error)) (any, error) {
		page, _ := b.Backend.ReadEvents(ctx, eventlog.ReadEvents{Sequence: r.Sequence})
		for i, sent := range r.Events {
			if slices.ContainsFunc(page.Events, func(stored eventlog.Recorded) bool { return such(stored.Event, sent) }) && dry(ctx, b, r) == nil {
				return nil, &eventlog.ViolationsError{Violations: []violation{{Event: i, Kind: eventlog.UniqueValueViolation, Message: "a fault"}}}
			}
			page.Events = append(page.Events, eventlog.Recorded{Event: sent})
		}
		return next(r)
	})
}

var constraintMutants = []mutant{
	{"checks no constraint", inEvents + " fixtures/schema_and_constraint", overlooks(isUnique)},
	{"refuses a value that its own source holds", inEvents, refuses(func(stored, sent eventlog.Event) bool {
		return stored.Type == sample.Opened && sent.Type == sample.Opened && stored.Source == sent.Source && string(stored.Content) == string(sent.Content)
	})},
	{"a source keeps its old values", inEvents, refuses(func(stored, sent eventlog.Event) bool {
		return stored.Type == sample.Opened && sent.Type == sample.Opened && stored.Source != sent.Source && string(stored.Content) == string(sent.Content)
	})},
	{"names the wrong holder", inEvents, tells(func(all []violation) []violation {
		for i := range all {
			if isUnique(all[i]) && !all[i].InBatch {
				all[i].Holder++
			}
		}
		return all
	})},
	{"nothing removes a value", inEvents, constrains(func(c *constraint) { c.RemovedBy = nil })},
	{"looks only at what is stored", inEvents, overlooks(func(v violation) bool { return v.InBatch })},
	{"reports either schemas or constraints", inEvents, tells(func(all []violation) []violation {
		if slices.ContainsFunc(all, func(v violation) bool { return !isUnique(v) }) {
			all = slices.DeleteFunc(all, isUnique)
		}
		return all
	})},
	{"has one index for all constraints", inConstraints, refuses(func(stored, sent eventlog.Event) bool {
		return strings.Contains(string(stored.Content), `"one":"p"`) && strings.Contains(string(sent.Content), `"two":"p"`)
	})},
	{"compares numbers as floats", inConstraints, judges(func(content string) string {
		var v any
		if json.Unmarshal([]byte(content), &v) != nil {
			return content
		}
		other, _ := json.Marshal(v)
		return string(other)
	})},
	{"compares values as they are written", inConstraints, judgesMembers(func(v json.RawMessage) json.RawMessage {
		written, _ := json.Marshal("written " + string(v))
		return written
	})},
	{"null is a value", inConstraints, judgesMembers(func(v json.RawMessage) json.RawMessage {
		if string(v) == "null" {
			return json.RawMessage(`"null"`)
		}
		return v
	})},
	{"normalises values", inConstraints, judgesMembers(func(v json.RawMessage) json.RawMessage {
		var s string
		if json.Unmarshal(v, &s) == nil && norm.NFC.String(s) != s {
			v, _ = json.Marshal(norm.NFC.String(s))
		}
		return v
	})},
	{"folds always", inEvents + " " + inConstraints, constrains(func(c *constraint) { c.IgnoreCase = c.Kind == eventlog.UniqueValue })},
	{"never folds", inConstraints, constrains(func(c *constraint) { c.IgnoreCase = false })},
	{"folds only letters with one upper-case letter", inConstraints, judges(func(content string) string { return strings.ReplaceAll(content, "ß", "ß has none") })},
	{"joins the parts of a value", inConstraints, judges(func(content string) string {
		return strings.NewReplacer(`"one":"ab","two":"c"`, `"one":"a","two":"bc"`).Replace(content)
	})},
	{"looks at the first property", inEvents + " " + inConstraints, constrains(func(c *constraint) {
		for i, covered := range c.Covers {
			c.Covers[i].Properties = covered.Properties[:min(1, len(covered.Properties))]
		}
	})},
	{"takes pointers for names", inConstraints, constrains(func(c *constraint) {
		for i := range c.Covers {
			for k, p := range c.Covers[i].Properties {
				if strings.HasPrefix(p, "/") {
					c.Covers[i].Properties[k] = "/" + strings.NewReplacer("~", "~0", "/", "~1").Replace(p)
				}
			}
		}
	})},
	{"the first member of a name counts", inConstraints, judges(func(content string) string { return strings.ReplaceAll(content, `{"one":"x","one":"ab"`, `{"one":"x"`) })},
	{"covers the first type alone", inEvents, constrains(func(c *constraint) { c.Covers = c.Covers[:1] })},
	{"knows no parts of a sequence", inEvents + " " + inConstraints, constrains(func(c *constraint) { c.Within = eventlog.Within{} })},
	{"takes the stream id for the whole stream", inConstraints, constrains(func(c *constraint) { c.Within.StreamType = c.Within.StreamType && !c.Within.StreamID })},
	{"does not index what was stored before", "constraints/cover_thousands_of_stored_events", overlooks(func(v violation) bool { return !v.InBatch })},
	{"an index is never complete", "constraints/cover_thousands_of_stored_events", shows(func(p *eventlog.IndexProgress) { p.Complete = false })},
	{"indexes a thousand stored events", "constraints/cover_thousands_of_stored_events", overlooks(func(v violation) bool { return v.Holder >= 1_000 })},
	{"looks at the first hundred values of a batch", "constraints/cover_thousands_of_stored_events", overlooks(func(v violation) bool { return v.Event >= 100 })},
	{"keeps a constraint that has changed", inEvents + " " + inConstraints, instead(func(ctx context.Context, b *broken, r eventlog.RegisterConstraints, next func(eventlog.RegisterConstraints) (any, error)) (any, error) {
		d, _ := b.Backend.ReadDefinitions(ctx, r.EventStore)
		for _, c := range r.Constraints {
			if isValid(r) && slices.ContainsFunc(d.All, func(one eventlog.Definition) bool { return one.Name == c.Name && len(one.Body) > 0 }) {
				return eventlog.Registered{Revision: d.Revision}, nil
			}
		}
		return next(r)
	})},
	{"accepts a constraint on an unknown type", "constraints/cover_thousands_of_stored_events", instead(func(
		ctx context.Context, b *broken, r eventlog.RegisterConstraints, next func(eventlog.RegisterConstraints) (any, error),
	) (any, error) {
		if d, _ := b.Backend.ReadDefinitions(ctx, r.EventStore); isValid(r) && len(d.All) == 0 && len(r.Constraints) > 0 {
			return eventlog.Registered{Revision: 1, Changed: true}, nil
		}
		return next(r)
	})},
	{"removes no constraint", inEvents, sends(func(_ *broken, r *eventlog.RegisterConstraints) { r.Remove = nil })},
	{"covers the first generation alone", inEvents, overlooks(func(v violation) bool { return isUnique(v) && v.Generation > 1 })},
}
