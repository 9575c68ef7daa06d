package catalogue

import (
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/cases/fixtures"
	"github.com/countersign/countersign/storetest/internal/cases/flows"
	"github.com/countersign/countersign/storetest/internal/cases/jobs"
	"github.com/countersign/countersign/storetest/internal/cases/random"
	"github.com/countersign/countersign/storetest/internal/cases/rows"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// Run runs all [Cases] against a store.
func Run(t *testing.T, h suite.Harness) {
	t.Helper()
	RunAll(t, h, Cases())
}

// RunGroups runs the cases of some groups.
func RunGroups(t *testing.T, h suite.Harness, groups ...string) {
	t.Helper()
	cases, err := CasesOf(groups)
	if err != nil {
		t.Fatalf("%v", err)
	}
	RunAll(t, h, cases)
}

// CasesOf returns the cases of the named groups. An unknown group is an error.
func CasesOf(groups []string) ([]suite.Case, error) {
	var known []string
	for _, c := range Cases() {
		if !slices.Contains(known, c.Group) {
			known = append(known, c.Group)
		}
	}
	for _, g := range groups {
		if !slices.Contains(known, g) {
			return nil, fmt.Errorf("there is no group %q; the groups are %s", g, strings.Join(known, ", "))
		}
	}
	if len(groups) == 0 {
		return nil, fmt.Errorf("RunGroups needs at least one group; the groups are %s", strings.Join(known, ", "))
	}
	return slices.DeleteFunc(Cases(), func(c suite.Case) bool { return !slices.Contains(groups, c.Group) }), nil
}

// RunAll runs the cases whose needs are met, skips the others, and says what was not tested.
func RunAll(t suite.T, h suite.Harness, cases []suite.Case) {
	t.Helper()
	met := MetNeeds(t, h, cases)
	untested := newSummary(met)
	var together, alone []suite.Case
	for _, c := range cases {
		if c = ifMet(t, c, met, untested); h.Parallel && !mustRunAlone(c) {
			together = append(together, c)
		} else {
			alone = append(alone, c)
		}
	}
	runTogether(t, together, h)
	for _, c := range alone {
		runOne(t, c, h)
	}
	if lines := untested.details(cases); len(lines) > 0 {
		runOne(t, suite.Case{Group: "suite", Name: "not_implemented", Run: func(t suite.T, _ suite.Harness) {
			for _, line := range lines {
				t.Logf("%s", line)
			}
		}}, h)
	}
	if text := untested.text(t.Name(), t.Failed()); text != "" {
		announce(t, text)
	}
}

// ifMet returns a case that is skipped unless its needs are met. What it does not test goes into the summary. It counts only if go
// test selects it.
func ifMet(parent suite.T, c suite.Case, met suite.NeedSet, untested *summary) suite.Case {
	run := c.Run
	c.Run = func(t suite.T, h suite.Harness) {
		t.Helper()
		missing := met.Missing(c.Required())
		untested.start(c, missing)
		switch {
		case len(missing) > 0:
			skip(t, suite.DescribeMissing(missing))
		case parent.Failed() && suite.TimeLeft(parent) < 5*time.Second:
			skip(t, "the -timeout of go test is near, and would hide the failures of the earlier cases")
		default:
			for _, need := range met.MissingChoices(c.Required()) {
				untested.omit(c, need)
			}
			h.Omitted = func(need suite.Need) bool { return untested.omit(c, need) }
			run(t, h)
		}
	}
	return c
}

// skip marks a subtest as skipped. Other kinds of T have no such state.
func skip(t suite.T, reason string) {
	t.Helper()
	if test, ok := t.(*testing.T); ok {
		test.Skip(reason)
	}
}

// mustRunAlone reports whether a case disturbs other cases, or counts what the whole process uses.
func mustRunAlone(c suite.Case) bool {
	return slices.Contains(c.Needs, suite.NeedKill) || c.String() == "handle/closed_during_calls"
}

// runTogether runs several cases at a time. It does not use [testing.T.Parallel], which would
// start them only after the caller's test has returned and has run its deferred calls.
func runTogether(t suite.T, cases []suite.Case, h suite.Harness) {
	const atOnce = 4
	slots := make(chan struct{}, atOnce)
	var wg sync.WaitGroup
	for _, c := range cases {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			runOne(t, c, h)
		})
	}
	wg.Wait()
}

// named returns the names of some cases. If some has all cases of a group, it returns
// the group's name instead.
func named(some, all []suite.Case) (names []string) {
	count := func(cases []suite.Case, group string) (n int) {
		for _, c := range cases {
			if c.Group == group {
				n++
			}
		}
		return n
	}
	for _, c := range some {
		name := c.String()
		if count(some, c.Group) == count(all, c.Group) {
			name = c.Group
		}
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// MetNeeds opens the store and reports which needs the backend and the harness meet. It ends the test if no case can run.
func MetNeeds(t suite.T, h suite.Harness, cases []suite.Case) suite.NeedSet {
	t.Helper()
	if h.New == nil {
		t.Fatalf("Harness.New is nil")
	}
	for _, feature := range h.Lacks {
		if !slices.Contains(suite.AssumedFeatures, feature) || slices.Contains(h.Supports, feature) {
			t.Fatalf("Harness.Lacks has %q. It takes only features out of %q that Supports does not name", feature, suite.AssumedFeatures)
		}
	}
	var b suite.Backend
	suite.Guard(t, "", func(t suite.T) {
		var err error
		if b, err = h.New(suite.Unguarded(t))(t.Context(), suite.OpenOptions{}); err != nil {
			session.FailToOpen(t, err)
		}
	})
	if b == nil {
		t.Fatalf("the opener has returned no backend and no error")
	}
	met := h.NeedsMetBy(b)
	met[suite.NeedAnswers] = met[suite.NeedTransactions] && probe(t, "runs_an_empty_transaction", func(t suite.T) bool {
		has, err := session.HasOnce(t.Context(), b)
		if err != nil {
			t.Fatalf("run an empty transaction: %v", err)
		}
		return has
	})
	// Only requests show whether there are flows and once.In, and a backend that is run with some groups may not be ready for them.
	isWanted := func(need suite.Need) bool {
		return slices.ContainsFunc(cases, func(c suite.Case) bool { return slices.Contains(c.Needs, need) })
	}
	met[suite.NeedOnceIn] = met[suite.NeedAnswers] && isWanted(suite.NeedOnceIn) && probe(t, "runs_once_in", func(t suite.T) bool { return rows.HasOnceIn(t.Context(), b) })
	met[suite.NeedFlows] = !isWanted(suite.NeedFlows) || !met[suite.NeedQueue] || probe(t, "reads_a_job", func(t suite.T) bool { return flows.HasFlows(t.Context(), b) })
	refused := make(chan []rules.Feature, 1)
	if queue, isQueue := b.(occurrence.Queue); isQueue {
		tested := slices.DeleteFunc(slices.Clone(suite.AssumedFeatures), func(f rules.Feature) bool { return !h.HasFeature(f) || !isWanted(suite.NeedOfFeature(f)) })
		probe(t, "asks_for_features", func(t suite.T) bool {
			refused <- jobs.RefusedFeatures(t.Context(), queue, tested)
			return true
		})
	}
	probe(t, "closes_a_handle", func(suite.T) bool { return b.Close() == nil })
	select {
	case features := <-refused:
		if len(features) > 0 {
			t.Fatalf("the queue refuses %q. Name these features in Harness.Lacks, or pass them to rules.CheckRequest if the queue has them", features)
		}
	default: // there is no queue, or it has failed
	}
	met[suite.NeedPlant] = h.Plant != nil
	met[suite.NeedKill] = h.Kill != nil
	met[suite.NeedWire] = h.Wire
	met[suite.NeedFaults] = h.Faults
	met[suite.NeedRows] = h.HasRows()
	met[suite.NeedEndings] = len(h.Endings) > 0
	if !slices.ContainsFunc(Cases(), func(c suite.Case) bool { return met.Meets(c.Required()...) }) {
		t.Fatalf("%v", suite.NoCaseError(b))
	}
	return met
}

// probe returns what ask finds out about a backend. If ask fails, so does the subtest suite/name, and the answer is true: the cases
// that depend on it then run, and say more.
func probe(t suite.T, name string, ask func(t suite.T) bool) bool {
	t.Helper()
	answer := make(chan bool, 1)
	v := suite.Case{Run: func(t suite.T, _ suite.Harness) { answer <- ask(t) }}.Try(t.Context(), suite.Harness{})
	if !v.Failed() && len(answer) > 0 {
		return <-answer
	}
	runOne(t, suite.Case{Group: "suite", Name: name, Run: func(t suite.T, _ suite.Harness) { t.Errorf("%s", strings.Join(v.Failures, "\n")) }}, suite.Harness{})
	return true
}

// runOne runs a case as a subtest if t is a *testing.T. Otherwise it runs the case and
// reports its failures and logs to t, prefixed with the case's name.
func runOne(t suite.T, c suite.Case, h suite.Harness) {
	t.Helper()
	name := c.String()
	if tt, ok := t.(*testing.T); ok {
		tt.Run(name, func(t *testing.T) { c.Run(t, h) })
		return
	}
	v := c.Try(t.Context(), h)
	for _, line := range v.Log {
		t.Logf("%s: %s", name, line)
	}
	for _, failure := range v.Failures {
		t.Errorf("%s: %s", name, failure)
	}
}

// Replay runs the fixtures in fsys against the store.
func Replay(t suite.T, h suite.Harness, fsys fs.FS) {
	t.Helper()
	cases, err := fixtures.Cases(fsys)
	if err != nil {
		t.Errorf("%v", err)
	}
	RunAll(t, h, guardedCases(cases))
}

// Differ sends the same random histories to several stores.
func Differ(t suite.T, stores map[string]suite.Harness) {
	t.Helper()
	if len(stores) < 2 {
		t.Fatalf("Differ needs at least two stores, got %d; add store/memory to compare yours with", len(stores))
	}
	suite.Guard(t, "", func(t suite.T) {
		g := t.(*suite.GuardedT)
		within := map[string]suite.Harness{}
		for name, h := range stores {
			within[name] = h.Within(g, nil)
		}
		random.Histories(t, within, suite.MostHistories(), store.Capabilities{Owners: true, Transactions: true})
	})
}
