package values

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// ConstraintCases are about the values that constraints of events compare.
var ConstraintCases = []suite.Case{
	{Group: "constraints", Name: "values_are_compared_by_their_meaning", Needs: []suite.Need{suite.NeedEvents}, Run: compareValues},
	{Group: "constraints", Name: "cover_thousands_of_stored_events", Needs: []suite.Need{suite.NeedEvents}, Run: constrainLater},
}

// onProperties returns a constraint on properties of renamed events.
func onProperties(properties ...string) eventlog.Constraint {
	return eventlog.Constraint{Name: "c", Kind: eventlog.UniqueValue, Covers: []eventlog.Covered{{Type: sample.Renamed, Properties: properties}}, RemovedBy: []string{sample.Closed}}
}

// equalOrNot are JSON values of which some are equal. The model knows which.
var equalOrNot = []string{
	`1`, `1.0`, `10e-1`, `1E0`, `9007199254740992`, `9007199254740993`, `9007199254740993.0`, `0`, `-0`, `0e7`, `"1"`, `1e400`, `1e401`, `10e399`, `0.1`, `0.1000000000000000055`, `true`, `false`, `null`,
	`"é"`, `"\u00e9"`, `"e\u0301"`, `"a"`, `"A"`, `"a "`, `"\u0000"`, `"\ud800"`, `"\uD800"`, `"\ufffd"`, `"\ud83d\ude00"`, `"😀"`, `""`, `"Straße"`, `"STRASSE"`, `"strasse"`, `"σ"`, `"ς"`, `"Σ"`, `"ı"`, `"I"`,
	`{"x":1,"y":[1,2]}`, `{ "y" : [1.0,2], "x" : 1 }`, `{"x":1,"y":[2,1]}`, `[]`, `{}`, `[[]]`, `["a","bc"]`, `["ab","c"]`, `["X"]`, `["x"]`, `{"a":null}`, `{"x":2,"x":1,"y":[1,2]}`,
}

// compareValues takes many values under each constraint. The first batch has those that are free, and
// the second one all of them: it must be refused with all conflicts.
func compareValues(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.Register(sample.StandardTypes...))
	folded := onProperties("v")
	folded.IgnoreCase = true
	var single []string
	for _, v := range equalOrNot {
		single = append(single, `{"v":`+v+`}`)
	}
	pairs := []string{
		`{"one":"a","two":"bc"}`, `{"one":"ab","two":"c"}`, `{"one":"abc"}`, `{"two":"abc"}`, `{"one":"abc","two":""}`, `{"one":1,"two":23}`, `{"one":12,"two":3}`, `{"one":"a\u0000","two":"b"}`,
		`{"one":"a","two":"\u0000b"}`, `{"one":["a"],"two":"b"}`, `{"two":"abc","one":null}`, `{"two":"bc","one":"a","x":1}`, `{}`, `[]`, `1`, `"one"`, `{"one":"x","one":"ab","two":"c"}`,
	}
	deep := []string{`{"a":{"b/c":[0,"v"]}}`, `{"a":{"b/c":[7,"v",3]},"z":1}`, `{"a":{"b/c":["v"]}}`, `{"x~y":"v"}`, `{"x~y":"v","a/b":null}`, `{"a/b":"v"}`, `{"a/b":"v","a":{"b":"w"}}`, `{"a":{"b/c":{"1":"v"}}}`}
	parted, other := onProperties("v"), onProperties("two")
	parted.Within = eventlog.Within{SourceType: true, StreamType: true, StreamID: true}
	other.Name = "other"
	for i, one := range []struct {
		constraint eventlog.Constraint
		contents   []string
	}{
		{onProperties("v"), single}, {folded, single}, {parted, slices.Repeat([]string{`{"v":1}`}, 9)}, {onProperties("/a/b~1c/1", "/x~0y", "a/b"), deep}, {onProperties("one", "two"), pairs},
		{onProperties("one"), pairs}, {other, append(pairs, `{"one":"p","two":"q"}`, `{"one":"q","two":"p"}`)}, // both hold at the same time
	} {
		s.Exchange(sample.Constrain(one.constraint))
		q := eventlog.Sequence{Namespace: sample.Shop, Name: fmt.Sprint("values ", i)}
		var free, all []eventlog.Event
		for n, content := range one.contents {
			e := sample.Event(sample.Renamed, fmt.Sprint("source ", n), content)
			e.SourceType, e.StreamType, e.StreamID = fmt.Sprint(n%2), fmt.Sprint(n/2%2), fmt.Sprint(n/4%2)
			if found, _ := s.Model.Violations(q, append(free, e)); found == nil {
				free = append(free, e)
			}
			e.Source = "another " + e.Source
			all = append(all, e)
		}
		s.Send(model.Accepted, eventlog.AppendEvents{Sequence: q, Events: free})
		s.Send(model.Violations, eventlog.AppendEvents{Sequence: q, Events: all})
	}
	s.Reopen()
}

// constrainLater registers constraints when there are more events than a store indexes, or forgets, in
// one step.
func constrainLater(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Malformed, sample.Constrain(onProperties("one"))) // its event types are unknown
	s.Send(model.Accepted, sample.Register(sample.StandardTypes...))
	for batch, n := range []int{eventlog.MaxEvents, 30} {
		var events []eventlog.Event
		for i := range n {
			events = append(events, sample.Event(sample.Renamed, fmt.Sprintf("s%d-%d", batch, i), fmt.Sprintf(`{"one":"%d-%d","two":"%d-%d"}`, batch, i, batch, i)))
		}
		s.Send(model.Accepted, sample.AppendOf(events...))
	}
	// These events are far apart: a source takes a value that another one holds, and the holder moves on.
	s.Send(model.Accepted, sample.AppendOf(sample.Event(sample.Renamed, "late", `{"one":"0-0"}`), sample.Event(sample.Renamed, "s0-0", `{"one":"moved"}`), sample.Event(sample.Closed, "s0-1", `1`)))
	taken := func(property string, values ...string) eventlog.AppendEvents {
		var events []eventlog.Event
		for _, v := range values {
			events = append(events, sample.Event(sample.Renamed, "new "+v, fmt.Sprintf(`{%q:%q}`, property, v)))
		}
		return sample.AppendOf(events...)
	}
	s.Send(model.Accepted, sample.Constrain(onProperties("one")))
	buildIndex(s)
	held := []string{"0-0", "0-1", "0-2", "0-999", "1-0", "1-29", "moved"}
	for i := range 150 {
		held = append(held, fmt.Sprint("0-", 3+i))
	}
	s.Send(model.Violations, taken("one", held...))
	s.Send(model.Accepted, taken("one", "0-0", "0-1"))
	s.Send(model.Accepted, sample.Constrain(onProperties("two"))) // what was claimed before is free
	s.Send(model.Violations, taken("two", "0-0", "0-2", "0-999", "1-29"))
	s.Send(model.Accepted, taken("one", "0-999", "1-29"))
	s.Reopen()
}

// buildIndex completes the constraint index, if the store can do that without an append.
func buildIndex(s *session.Session) {
	s.Helper()
	const most = 1_000 // steps
	if !s.CanTest(suite.NeedIndexer) {
		return
	}
	x := s.Store.Backend.(eventlog.Indexer)
	for n := 0; ; n++ {
		p, err := x.BuildIndex(s.Context(), sample.Orders)
		if next := len(s.Model.Events[sample.Orders]); err != nil || p.Next != uint64(next) || n == most {
			s.Fatalf("BuildIndex, step %d: want the next number %d, got %+v, %v", n, next, p, err)
		}
		if p.Complete {
			return
		}
	}
}
