package storetest

import (
	"context"
	"io/fs"
	"testing"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/crashes"
	"github.com/countersign/countersign/storetest/internal/drivers"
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

// An OpenDriver opens another handle on a database. Each call stands for another process.
type OpenDriver func(ctx context.Context) (driver.Driver, error)

// RunDriver checks the contract of package [driver], with one subtest for each case. fresh is called for each case, and returns an
// empty database with the tables of [github.com/countersign/countersign/store/engine.Tables]. The driver must use the database's own
// clock.
//
// Run it before [Run], because a failure here says what is wrong in terms of rows, and names the likely cause. Simple cases come first,
// so begin with the first one that fails. If a call of the driver panics or hangs, its case fails and the others still run.
func RunDriver(t *testing.T, fresh func(t *testing.T) OpenDriver) {
	t.Helper()
	drivers.Run(t, func(t *testing.T) drivers.OpenDriver { return drivers.OpenDriver(fresh(t)) })
}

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

// A Ladder tells [CrashLadder] and [CrashAppends] how to open a store that they kill
// while it works.
type Ladder struct {
	// New creates a fresh, empty database and returns its location: a directory, a file
	// name or a connection string. The database must exist until t cleans up. If New
	// is nil, the location is a temporary directory of the test.
	New func(t T) (location string)

	// Open opens the store at a location, as another process would. The backend must
	// call step before and after each of its I/O operations, from any goroutine. For
	// example, wrap the database/sql driver and call step around every call, or wrap the
	// net.Conn and call it around every Read and Write. Step may never return.
	Open func(ctx context.Context, location string, step func()) (Backend, error)

	// Effects is the number of effects that [CrashAppends] appends. 0 means 2,000. Set a
	// smaller number if that takes too long.
	Effects int
}

// CrashLadder kills the store at every I/O step in turn and checks what is left in the
// database.
//
// It starts a child process: this test binary, which runs only this test. The child opens the store
// and sends a script of requests: to owners, to a sequence, and to both in one transaction, as far as
// the backend has them. At its n-th step the child kills itself like kill -9. CrashLadder repeats this
// with n = 1, 2, 3 and so on, until a child finishes the script.
//
// After each kill, CrashLadder opens the store again and checks that:
//
//   - Everything that was acknowledged is there.
//   - The request that was under way is there completely or not at all.
//   - If the whole script is sent again, the answers are those that the contract asks for.
//
// On a backend that is built on the engine, the child then records jobs for a worker of its own. After a kill, they
// must be there together or not at all, and claims must get the unfinished ones.
//
// Call CrashLadder once in a test, before anything else: the child process runs the code
// before it too.
func CrashLadder(t *testing.T, l Ladder) {
	t.Helper()
	crashes.CrashLadder(t, l.private())
}

// CrashAppends appends 2,000 effects with receipts while it kills the store again and
// again, and checks that none is lost or duplicated.
//
// It uses child processes of the same [Ladder] as [CrashLadder]. Each child is killed
// like kill -9 at a random step. The next child appends the effects that are not yet
// known to be done, with other events and another response. At the end CrashAppends
// checks that:
//
//   - The events and the receipt of an effect are both there.
//   - Each effect is there once.
//   - Every retry returned the first response, byte for byte.
//   - If the backend has transactions and owners: every fifth effect was appended in one transaction with an owner's commit, and both come from the same attempt.
//
// Call CrashAppends once in a test, before anything else. A test must not call both
// CrashAppends and CrashLadder.
func CrashAppends(t *testing.T, l Ladder) {
	t.Helper()
	crashes.CrashAppends(t, l.private())
}
