package storetest

import (
	"context"
	"testing"

	"github.com/countersign/countersign/storetest/internal/crashes"
)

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
