package storetest

import (
	"context"

	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A Case tests one promise of the contract. Run it alone with go test -run.
type Case struct {
	Group string // what the promise is about, as in "values"
	Name  string // the promise, as in "names_are_compared_byte_by_byte"

	// Needs are what the case can't run without. It tests other interfaces too if the backend has them. Nil means that it tests
	// whichever the backend has of owners, events, receipts, triggers and jobs.
	Needs []Need

	// Run tests the promise on a fresh database of the harness and reports failures to t.
	Run func(t T, h Harness)
}

// String returns group/name.
func (c Case) String() string { return c.Group + "/" + c.Name }

// Cases returns all cases, in a fixed order. The group "fixtures" has a case for each fixture file of
// package conformance.
//
// Each of them fails if the backend panics or hangs. If the backend lacks an interface that a case needs, or the harness the hooks
// for the user's rows, the case logs that and returns.
func Cases() []Case {
	var all []Case
	for _, c := range catalogue.Cases() {
		all = append(all, publicCase(c))
	}
	return all
}

// A Verdict is the result of a case.
type Verdict struct {
	Case     string   // group/name
	Failures []string // empty if the case passed
	Log      []string
}

// Failed reports whether the case failed.
func (v Verdict) Failed() bool { return len(v.Failures) > 0 }

// Try runs the case and returns its failures instead of failing a test. A panic of the
// store is a failure. A case that hangs, or is still running when ctx ends, has failed too; its
// goroutine keeps running.
func (c Case) Try(ctx context.Context, h Harness) Verdict {
	withHarness := suite.Case{Group: c.Group, Name: c.Name, Run: func(t suite.T, _ suite.Harness) { c.Run(t, h) }}
	return Verdict(withHarness.Try(ctx, suite.Harness{}))
}
