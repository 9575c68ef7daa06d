package storetest

import (
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/store"
)

// Run runs all [Cases] against a store, each as the subtest group/name.
//
// A backend can implement any of the interfaces of package store, and gets the cases that apply to them. If there are none, it
// fails. A panic or a hang of the backend fails one case, and the later ones still run.
//
// If the backend or the harness lacks something that a case needs, the case is skipped, and the subtest suite/not_implemented lists
// it. In the end, Run prints a short summary of what it has not tested, also without -v. If go test was given a list of packages,
// it hides the output of those that pass. The summary then reaches only a terminal.
func Run(t *testing.T, h Harness) {
	t.Helper()
	runAll(t, h, Cases())
}

// RunGroups runs the cases of some groups. Use it if there are several ways to open the same store,
// for example with the caller's own connection pool: call [Run] for one of them and RunGroups for the
// others.
func RunGroups(t *testing.T, h Harness, groups ...string) {
	t.Helper()
	cases, err := casesOf(groups)
	if err != nil {
		t.Fatalf("%v", err)
	}
	runAll(t, h, cases)
}

// casesOf returns the cases of the named groups. An unknown group is an error.
func casesOf(groups []string) ([]Case, error) {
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
	return slices.DeleteFunc(Cases(), func(c Case) bool { return !slices.Contains(groups, c.Group) }), nil
}

// runAll runs the cases whose needs are met, skips the others, and says what was not tested.
func runAll(t T, h Harness, cases []Case) {
	t.Helper()
	met := metNeeds(t, h, cases)
	untested := newSummary()
	var together, alone []Case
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
		runOne(t, Case{Group: "suite", Name: "not_implemented", Run: func(t T, _ Harness) {
			for _, line := range lines {
				t.Logf("%s", line)
			}
		}}, h)
	}
	if text := untested.text(t.Name()); text != "" {
		announce(t, text)
	}
}

// ifMet returns a case that is skipped unless its needs are met. What it does not test goes into the summary. It counts only if go
// test selects it.
func ifMet(parent T, c Case, met needSet, untested *summary) Case {
	run := c.Run
	c.Run = func(t T, h Harness) {
		t.Helper()
		missing := met.missing(c.needs())
		untested.start(c, missing)
		switch {
		case len(missing) > 0:
			skip(t, describeMissing(missing))
		case parent.Failed() && timeLeft(parent) < 5*time.Second:
			skip(t, "the -timeout of go test is near, and would hide the failures of the earlier cases")
		default:
			for _, need := range met.missingChoices(c.needs()) {
				untested.omit(c, need)
			}
			h.omitted = func(need Need) bool { return untested.omit(c, need) }
			run(t, h)
		}
	}
	return c
}

// skip marks a subtest as skipped. Other kinds of T have no such state.
func skip(t T, reason string) {
	t.Helper()
	if test, ok := t.(*testing.T); ok {
		test.Skip(reason)
	}
}

// mustRunAlone reports whether a case disturbs other cases, or counts what the whole process uses.
func mustRunAlone(c Case) bool {
	return slices.Contains(c.Needs, NeedKill) || c.String() == "handle/closed_during_calls"
}

// runTogether runs several cases at a time. It does not use [testing.T.Parallel], which would
// start them only after the caller's test has returned and has run its deferred calls.
func runTogether(t T, cases []Case, h Harness) {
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
func named(some, all []Case) (names []string) {
	count := func(cases []Case, group string) (n int) {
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

// metNeeds opens the store and reports which needs the backend and the harness meet. It ends the test if no case can run.
func metNeeds(t T, h Harness, cases []Case) needSet {
	t.Helper()
	if h.New == nil {
		t.Fatalf("Harness.New is nil")
	}
	var b Backend
	guard(t, "", func(t T) {
		var err error
		if b, err = h.New(unguarded(t))(t.Context(), OpenOptions{}); err != nil {
			failToOpen(t, err)
		}
	})
	if b == nil {
		t.Fatalf("the opener has returned no backend and no error")
	}
	met := interfacesOf(b)
	met[NeedAnswers] = met[NeedTransactions] && probe(t, "runs_an_empty_transaction", func(t T) bool {
		has, err := hasOnce(t.Context(), b)
		if err != nil {
			t.Fatalf("run an empty transaction: %v", err)
		}
		return has
	})
	// Only requests show whether there are flows and once.In, and a backend that is run with some groups may not be ready for them.
	isWanted := func(need Need) bool {
		return slices.ContainsFunc(cases, func(c Case) bool { return slices.Contains(c.Needs, need) })
	}
	met[NeedOnceIn] = met[NeedAnswers] && isWanted(NeedOnceIn) && probe(t, "runs_once_in", func(t T) bool { return hasOnceIn(t.Context(), b) })
	met[NeedFlows] = !isWanted(NeedFlows) || !met[needQueue] || probe(t, "reads_a_job", func(t T) bool { return hasFlows(t.Context(), b) })
	probe(t, "closes_a_handle", func(T) bool { return b.Close() == nil })
	met[NeedPlant] = h.Plant != nil
	met[NeedKill] = h.Kill != nil
	met[NeedWire] = h.Wire
	met[NeedFaults] = h.Faults
	met[NeedRows] = h.hasRows()
	met[NeedEndings] = len(h.Endings) > 0
	if !slices.ContainsFunc(Cases(), func(c Case) bool { return met.meets(c.needs()...) }) {
		t.Fatalf("%v", noCaseError(b))
	}
	return met
}

// probe returns what ask finds out about a backend. If ask fails, so does the subtest suite/name, and the answer is true: the cases
// that depend on it then run, and say more.
func probe(t T, name string, ask func(t T) bool) bool {
	t.Helper()
	answer := make(chan bool, 1)
	v := Case{Run: func(t T, _ Harness) { answer <- ask(t) }}.Try(t.Context(), Harness{})
	if !v.Failed() && len(answer) > 0 {
		return <-answer
	}
	runOne(t, Case{Group: "suite", Name: name, Run: func(t T, _ Harness) { t.Errorf("%s", strings.Join(v.Failures, "\n")) }}, Harness{})
	return true
}

// runOne runs a case as a subtest if t is a *testing.T. Otherwise it runs the case and
// reports its failures and logs to t, prefixed with the case's name.
func runOne(t T, c Case, h Harness) {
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

// Replay runs the fixtures in fsys against the store. It reads every *.json file in fsys and its
// directories. Fixtures that others wrote for the same contract work unchanged. With a [*testing.T],
// each file is a subtest.
//
// It is a failure if fsys has no *.json file, or if a file is not a valid fixture.
func Replay(t T, h Harness, fsys fs.FS) {
	t.Helper()
	cases, err := fixtureCases(fsys)
	if err != nil {
		t.Errorf("%v", err)
	}
	runAll(t, h, guardedCases(cases))
}

// Differ sends the same random histories to several stores. Each answer, and what the stores hold in
// the end, must follow the contract, so all stores do the same. The keys of the map are the names of
// the stores.
//
// A history has valid and invalid requests, transactions, of which some are rolled back, and reopened
// stores. Each store must implement [durable.Store] and
// [github.com/countersign/countersign/store.Transactor]. If all of them have events, receipts and
// observers, the histories have requests to these too.
//
// The flag -rapid.checks sets the number of histories, and [Harness.Rounds] of any store limits it.
// Differ logs the seed; pass it as -rapid.seed to repeat a run.
func Differ(t *testing.T, stores map[string]Harness) {
	t.Helper()
	differ(t, stores)
}

func differ(t T, stores map[string]Harness) {
	t.Helper()
	if len(stores) < 2 {
		t.Fatalf("Differ needs at least two stores, got %d; add store/memory to compare yours with", len(stores))
	}
	guard(t, likelyCauses["random"], func(t T) {
		within := map[string]Harness{}
		for name, h := range stores {
			within[name] = h.within(t.(*guardedT), nil)
		}
		randomHistories(t, within, mostHistories(), store.Capabilities{Owners: true, Transactions: true})
	})
}
