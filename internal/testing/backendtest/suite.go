// Package backendtest has what the tests of the SQLite, Postgres and MongoDB stores share: which
// cases of package storetest they run, and ways to wait that work on a machine of any speed.
package backendtest

import (
	"context"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/storetest"
)

// Features are the later features of the queue, which all built-in backends have. They are for Supports of a harness.
var Features = []rules.Feature{rules.KeysUntilEnded, rules.ClosingGivenUp}

// FixtureGroup has the JSON fixtures of package conformance, which make test runs on each database.
const FixtureGroup = "fixtures"

// RandomTransactions is the case that sends all kinds of requests inside of transactions.
const RandomTransactions = "random/transactions_follow_the_contract"

// FlowRequests is the case that starts, signals and cancels flows inside of transactions.
const FlowRequests = "flows/requests_commit_with_their_transaction"

// LimitRequests is the case that claims, completes and throttles jobs with named limits inside of transactions.
const LimitRequests = "limits/places_commit_with_their_transaction"

// Limit returns the count for a test that leaves something to chance: n, or four times as many under make thorough.
func Limit(n int) int {
	if tier.IsThorough() {
		return 4 * n
	}
	return n
}

// RunCases runs groups, and cases given as group/name. An unknown name fails the test. A test of another way to open a
// backend names only what that way can affect.
//
// The named cases run first, and several at a time if the harness allows it. So name a case that must run alone only by
// its group.
func RunCases(t *testing.T, h storetest.Harness, names ...string) {
	t.Helper()
	slots := make(chan struct{}, 1)
	if h.Parallel {
		slots = make(chan struct{}, 4)
	}
	cases := storetest.Cases()
	var groups []string
	var running sync.WaitGroup
	for _, name := range names {
		at := slices.IndexFunc(cases, func(c storetest.Case) bool { return c.String() == name })
		if at < 0 {
			groups = append(groups, name)
			continue
		}
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			t.Run(name, func(t *testing.T) { cases[at].Run(t, h) })
		})
	}
	running.Wait()
	if len(groups) > 0 {
		storetest.RunGroups(t, h, groups...)
	}
}

// RunSample runs a sample like [RunCases]. Under make thorough, it runs the whole group of each case.
func RunSample(t *testing.T, h storetest.Harness, sample ...string) {
	t.Helper()
	if !tier.IsThorough() {
		RunCases(t, h, sample...)
		return
	}
	var groups []string
	for _, name := range sample {
		group, _, _ := strings.Cut(name, "/")
		groups = append(groups, group)
	}
	storetest.RunGroups(t, h, groups...)
}

// SampleDriverCases skips a case of [storetest.RunDriver] that it does not name, except under make thorough. Call it
// first in the function that returns the case's database.
func SampleDriverCases(t *testing.T, names ...string) {
	t.Helper()
	if !slices.Contains(names, path.Base(t.Name())) {
		tier.Thorough(t)
	}
}

// SampleSteps returns a ladder for [storetest.CrashLadder] that counts one step in n, or each step under make thorough.
// Choose an odd n, so that kills come both before and after an operation.
func SampleSteps(l storetest.Ladder, n int64) storetest.Ladder {
	if tier.IsThorough() {
		return l
	}
	open := l.Open
	l.Open = func(ctx context.Context, location string, step func()) (storetest.Backend, error) {
		var steps atomic.Int64
		return open(ctx, location, func() {
			if steps.Add(1)%n == 0 {
				step()
			}
		})
	}
	return l
}
