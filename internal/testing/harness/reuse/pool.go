package reuse

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// patience limits each change of a database. The limit only guards against a hang.
const patience = 3 * time.Minute

// A change creates, empties or drops the database with a name.
type change func(ctx context.Context, server, name string) error

func (c change) apply(server, name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	return c(ctx, server, name)
}

// A pool has this process's databases on one kind of server.
type pool struct {
	kind                serverenv.Kind
	create, empty, drop change

	mu     sync.Mutex
	server string
	free   []string // the names of the databases that no test has borrowed
}

// isInMain says that [Main] will drop the free databases.
var isInMain bool

// Main runs the tests, drops their databases, and returns the exit code. In a package that doesn't call Main, each
// test gets a new database.
func Main(m *testing.M) int {
	isInMain = true
	code := m.Run()
	if err := errors.Join(postgresPool.dropFree(), mongoPool.dropFree()); err != nil {
		fmt.Fprintln(os.Stderr, "reuse: drop the databases:", err)
		return 1
	}
	return code
}

// borrow returns a database that the test has for itself until it ends. A benchmark gets a new database, so that its
// figures don't depend on what ran before.
func (p *pool) borrow(t testing.TB) (server, name string) {
	t.Helper()
	server = p.kind.Address(t)
	_, isBenchmark := t.(*testing.B)
	isReused := isInMain && !isBenchmark
	if isReused {
		name = p.takeFree()
	}
	isNew := name == ""
	if isNew {
		name = fmt.Sprintf("countersign_test_%016x", rand.Uint64())
	}
	t.Cleanup(func() {
		if isReused && !t.Failed() && assert.NoError(t, p.empty.apply(server, name), "empty the database") {
			p.addFree(server, name)
			return
		}
		assert.NoError(t, p.drop.apply(server, name), "drop the database")
	})
	if isNew {
		require.NoError(t, p.create.apply(server, name), "create a database")
	}
	return server, name
}

// takeFree returns "" if no database is free.
func (p *pool) takeFree() (name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.free) > 0 {
		name, p.free = p.free[0], p.free[1:]
	}
	return name
}

func (p *pool) addFree(server, name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.server = server
	p.free = append(p.free, name)
}

func (p *pool) dropFree() (err error) {
	for name := p.takeFree(); name != ""; name = p.takeFree() {
		err = errors.Join(err, p.drop.apply(p.server, name))
	}
	return err
}
