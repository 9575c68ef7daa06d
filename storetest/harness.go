package storetest

import (
	"context"
	"net"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// Backend is an open handle of the store under test. The suite looks at its methods to find out which
// interfaces it implements.
type Backend interface {
	Close() error
}

// OpenOptions are the options with which a case opens a handle. The zero value means
// the backend's defaults.
type OpenOptions struct {
	// Clock replaces the store's clock. The clocks of all handles of a case show the same
	// time. Nil means the store's own clock.
	//
	// A store with events must use Clock, even if it normally uses the server's time,
	// because cases compare times and move the clock. Read the clock when the store
	// decides on a request, and truncate the time to microseconds.
	Clock countersign.Clock

	// Dial, if set, must open every connection that the handle uses for requests. It
	// is set only if the harness has Wire.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	// Faults, if set, make commits and calls of the handle fail. It is set only if the harness
	// has Faults.
	Faults driver.Faults

	// Telemetry, if set, is the telemetry of the handle. An opener may ignore it. Then the suite
	// does not compare the traces that are stored with jobs and effects.
	Telemetry countersign.Telemetry

	// Keys, if set, is the key store of the handle. An opener may ignore it. Then the suite does
	// not compare what is left of events and receipts whose keys are destroyed.
	Keys countersign.KeyStore
}

// An Opener opens another handle on a database. Each call stands for another
// process, so handles must share nothing but the database. If only one process can
// open the store, its handles may share that process's state until the last of them
// is closed.
type Opener func(ctx context.Context, o OpenOptions) (Backend, error)

// A Harness tells the suite how to open and control the store under test. Only New
// is required, but without WriteRow, CountRows and Endings the suite can't test the main
// promise: that a user's rows and the answer are committed together, or not at all.
type Harness struct {
	// New creates a fresh, empty, isolated database and returns its opener. The
	// database must exist until the test ends: use t.TempDir and t.Cleanup.
	New func(t T) Opener

	// WriteRow, optional, inserts a row into a table of the user's, as a handler would:
	//
	//	INSERT INTO orders (id) VALUES (?)
	//
	// New creates that table, with id as its primary key, so a second insert of an id fails.
	// An id consists of at most 64 letters, digits and hyphens.
	//
	// ctx and tx are what InTx or Atomically of the handle b has given to its body. Write through
	// them, and return the statement's error as it is. The suite also calls WriteRow after the
	// transaction has ended, and expects an error then. Set CountRows too.
	WriteRow func(ctx context.Context, b Backend, tx store.Backend, id string) error

	// CountRows, optional, counts the committed rows of that table that have this id:
	//
	//	SELECT count(*) FROM orders WHERE id = ?
	//
	// The backend is a handle from an opener of New; use it to find the database.
	CountRows func(ctx context.Context, b Backend, id string) (int, error)

	// Endings, optional, are the ways in which the server can end a transaction while its body
	// goes on, by names such as "deadlock" and "killed session". The suite tries each of them
	// at each step of a handler. They need WriteRow and CountRows.
	Endings map[string]Ending

	// Plant, optional, writes an owner's image directly to the database and checks no
	// rules. The image may be corrupt or have the greatest integers. Plant replaces the
	// owner if it exists. It writes Head, History, Snapshot, Inbox, Outbox and
	// Receipts; Pending follows from them. The backend is a handle from an opener of
	// New; use it to find the database.
	//
	// If the database can't hold the image, because a constraint of its schema forbids
	// it, return an error that matches [errors.ErrUnsupported].
	Plant func(ctx context.Context, b Backend, img durable.Image) error

	// Kill, optional, ends the server's process like kill -9, starts it again on the
	// same data, and returns when the server answers at the same address. The backend
	// is a handle on a database of that server.
	//
	// If the harness has Wire too, the suite checks that Kill ends the connections to the
	// server.
	// A backend without a server leaves Kill nil and uses [CrashLadder] instead.
	Kill func(ctx context.Context, b Backend) error

	// Wire, optional, says that handles connect to a server over TCP, and that they
	// connect with [OpenOptions.Dial] if it is set. The suite then puts a proxy between
	// handle and server, which loses messages and cuts connections.
	//
	// The proxy searches the traffic for owner ids, which consist of letters, digits and
	// hyphens. So the connection must not encrypt, compress or encode them. After a
	// connection is lost, a handle must reconnect by itself.
	Wire bool

	// Faults, optional, says that handles are opened with [OpenOptions.Faults]. Users need that to
	// test their code with package countersigntest. The suite uses it to see what a transaction
	// returns whose commit has failed, or whose outcome is unknown.
	Faults bool

	// Parallel, optional, lets [Run] and [RunGroups] run up to four cases at the same time. New and
	// Plant must then be safe for concurrent use. The cases that kill the server, and the one that
	// counts the goroutines and files of the process, still run alone.
	Parallel bool

	// Rounds, optional, limits the histories or rounds of each case that leaves something to
	// chance. 0 means each case's own count, which is at most 100. Set it for a slow store: no
	// case stops early because it has taken long.
	Rounds int

	// Lacks, optional, names the features that the backend's queue does not have, out of [rules.NamedLimits], [rules.GivingUp],
	// [rules.OrderKeys] and [rules.UniqueKeys]. The suite skips their cases and fixture scenarios, and checks instead that the queue
	// refuses them, as [rules.CheckRequest] does.
	Lacks []rules.Feature

	// Supports, optional, names the further features that the backend's queue has, out of [rules.KeysUntilEnded] and
	// [rules.ClosingGivenUp]. A backend with a driver has both. The suite tests a feature other than the four of Lacks only if it is
	// named here, so a release that adds one asks nothing new of your adapter.
	Supports []rules.Feature

	_ struct{} // literals must name their fields, so that more can be added
}

// An Ending makes the server roll back an open transaction, and returns when it has. For example,
// it makes the transaction the victim of a deadlock, or kills its session. If handlers can send any
// statement, add one that sends ROLLBACK: it ends the transaction without an error, which a backend easily misses.
//
// ctx and tx are as for [Harness.WriteRow]. The transaction may not have sent anything yet. b is
// another handle on the same database, for a second connection. No other transaction of the suite
// is open on that database.
//
// The result is the error that a handler's own statement has got, as it is. It is nil if the
// transaction was ended from outside, and none of its statements has failed yet.
type Ending func(ctx context.Context, b Backend, tx store.Backend) error

// T has the methods of [*testing.T] that cases use. [Case.Try] implements it with a
// recorder, so that a case can run against a broken store without failing the test
// around it.
//
// Fatalf and FailNow end the case. Call them only from the goroutine that runs it.
type T interface {
	Helper()
	Name() string
	Logf(format string, args ...any)
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
	FailNow()
	Failed() bool
	TempDir() string
	Cleanup(func())
	Context() context.Context
}

var _ T = (*testing.T)(nil)
