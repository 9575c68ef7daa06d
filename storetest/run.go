package storetest

import (
	"io/fs"
	"testing"

	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// Run runs all [Cases] against a store, each as the subtest group/name.
//
// A backend can implement any of the interfaces of package store, and gets the cases that apply to them. If there are none, it
// fails. A panic or a hang of the backend fails one case, and the later ones still run.
//
// If the backend or the harness lacks something that a case needs, the case is skipped, and the subtest suite/not_implemented lists
// it. In the end, Run prints a short summary, also without -v: what the backend has proved, what was not tested, and which interfaces
// each further package needs. If go test was given a list of packages,
// it hides the output of those that pass. The summary then reaches only a terminal.
func Run(t *testing.T, h Harness) {
	t.Helper()
	catalogue.Run(t, h.private())
}

// RunGroups runs the cases of some groups. Use it if there are several ways to open the same store,
// for example with the caller's own connection pool: call [Run] for one of them and RunGroups for the
// others.
func RunGroups(t *testing.T, h Harness, groups ...string) {
	t.Helper()
	catalogue.RunGroups(t, h.private(), groups...)
}

// Replay runs the fixtures in fsys against the store. It reads every *.json file in fsys and its
// directories. Fixtures that others wrote for the same contract work unchanged. With a [*testing.T],
// each file is a subtest.
//
// It is a failure if fsys has no *.json file, or if a file is not a valid fixture.
func Replay(t T, h Harness, fsys fs.FS) {
	t.Helper()
	catalogue.Replay(t, h.private(), fsys)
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
	harnesses := map[string]suite.Harness{}
	for name, h := range stores {
		harnesses[name] = h.private()
	}
	catalogue.Differ(t, harnesses)
}
