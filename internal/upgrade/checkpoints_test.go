//go:build unix

package upgrade

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// releasedProgram is built once for all tests.
var releasedProgram struct {
	sync.Once
	dir, path string
}

func TestMain(m *testing.M) {
	defer func() { _ = os.RemoveAll(releasedProgram.dir) }()
	m.Run()
}

// buildReleasedProgram returns released_program.go as release 1c69713 builds it.
func buildReleasedProgram(t *testing.T) string {
	releasedProgram.Do(func() {
		dir, err := os.MkdirTemp("", "countersign-release-")
		require.NoError(t, err)
		releasedProgram.dir = dir
		require.NoError(t, release.Extract(t.Context(), release.Second, dir))
		source, err := os.ReadFile("released_program.go")
		require.NoError(t, err)
		require.NoError(t, os.Mkdir(filepath.Join(dir, "program"), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, "program", "main.go"), source, 0o600)) //nolint:gosec // a temporary folder
		cmd := exec.CommandContext(t.Context(), "go", "build", "-ldflags=-s", "-o", "released", "program/main.go")
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		releasedProgram.path = filepath.Join(dir, "released")
	})
	require.NotEmpty(t, releasedProgram.path, "another test has failed to build the program")
	return releasedProgram.path
}

// stockFacts are those of released_program.go.
func stockFacts(_ string, r durable.Record) (*proof.Fact, error) {
	return &proof.Fact{Type: proof.Create, EntityID: fmt.Sprint(r.Position), Value: strings.Repeat("v", 1000)}, nil
}

// A deployment is a database on which this version and release 1c69713 work in turn.
type deployment struct {
	*testing.T
	program   string
	at        processes.Place
	db        processes.Database
	positions map[string]uint64
}

// released runs commands in the release, and returns what it prints.
func (d *deployment) released(commands ...string) string {
	d.Helper()
	out, err := exec.CommandContext(d.Context(), d.program, append([]string{d.at.Kind, d.at.Name}, commands...)...).CombinedOutput() //nolint:gosec // built by the test
	require.NoError(d, err, "%s", out)
	return string(out)
}

func (d *deployment) commit(owner string, events int) {
	payloads := make([]durable.Payload, events)
	for i := range payloads {
		payloads[i] = payload
	}
	from := d.positions[owner]
	res, err := d.db.CommitOwner(d.Context(), durable.Commit{Owner: owner, Create: true, ExpectedPosition: from, Inbox: durable.Inbox{ID: fmt.Sprint(from)}, State: durable.Append(payloads...)})
	require.NoError(d, err)
	d.positions[owner] = res.Through
}

// project commits events to owners, and runs this version's projection.
func (d *deployment) project(events int, owners ...string) {
	d.Helper()
	for _, owner := range owners {
		d.commit(owner, events)
	}
	require.NoError(d, projection.New(d.db, "stock", stockFacts, projection.Options{}).CatchUp(d.Context()))
	for _, owner := range owners {
		d.requireHealthy(owner)
	}
}

func (d *deployment) requireHealthy(owner string) {
	d.Helper()
	report, err := projection.Reconcile(d.Context(), d.db, "stock", stockFacts, owner)
	require.NoError(d, err)
	require.Equal(d, proof.Healthy, report.Health, owner)
	require.NoError(d, projection.Wait(d.Context(), d.db, "stock", owner, d.positions[owner]))
}

// ownersIn returns the owners that have rows in a table of checkpoints. A text can narrow the name of the projection.
func (d *deployment) ownersIn(table, projectionHas string) (owners string) {
	for row, err := range engine.Rows(d.Context(), processes.EngineOf(d.db), tableOf(table)) {
		require.NoError(d, err)
		if owner := row[1].(string); strings.Contains(row[0].(string), projectionHas) && !strings.HasSuffix(owners, owner) {
			owners += owner
		}
	}
	return owners
}

func (d *deployment) prune() {
	_, err := retention.PruneAll(d.Context(), d.db.(retention.Store), retention.Policy{}, nil)
	require.NoError(d, err)
}

// Release 1c69713 knows neither pages nor state checkpoints. It runs, reads, drops, closes and erases beside this version.
func TestCheckpointsBesideTheRelease(t *testing.T) {
	t.Parallel()
	program := buildReleasedProgram(t)
	processes.AtEachPlace(t, func(t *testing.T, at processes.Place) {
		d := &deployment{T: t, program: program, at: at, positions: map[string]uint64{}}
		d.released("project")
		clock := newClock(time.Now())
		use(t, at, clock, func(db processes.Database) {
			d.db = db
			d.commit("a", 20)
			d.released("project")
			d.requireHealthy("a")
			d.project(1, "a")
			d.project(1, "a")
			assert.Equal(t, "22 entities at 22;", d.released("read a"), "during the deployment")

			clock.add(time.Hour)
			d.project(20, "a", "b", "c")
			d.project(1, "a", "b", "c")
			assert.Equal(t, "42 entities at 42;0 violations;", d.released("read a", "verify"), "later it reads an earlier checkpoint")
			observers, err := db.ListObservers(t.Context())
			require.NoError(t, err)
			assert.Zero(t, observers[0].Lag)

			d.commit("b", 2)
			assert.Equal(t, "43 entities at 43;23 entities at 23;", d.released("project", "read a", "read b"), "after going back")
			d.requireHealthy("a")
			d.requireHealthy("b")
			d.project(1, "a", "b")
			assert.Equal(t, "44 entities at 44;24 entities at 24;", d.released("read a", "read b"), "during the next deployment")

			clock.add(time.Hour)
			d.project(1, "a", "b", "c")
			d.project(1, "a", "b", "c")
			d.endOwners()
			d.dropProjection()
		})
	})
}

// endOwners lets the release erase a and b, and close c. Nothing that was made of their events may stay.
func (d *deployment) endOwners() {
	for _, owner := range []string{"a", "b", "c"} {
		require.NoError(d, d.db.(durable.StateStore).SaveStateCheckpoint(d.Context(), durable.StateCheckpoint{Owner: owner, Position: 1, Data: payload.Bytes}))
	}
	assert.Equal(d, "0 violations;", d.released("verify", "erase a", "close c"))
	assert.Equal(d, "bc", d.ownersIn("checkpoints", "states"))
	left, err := projection.Read(d.Context(), d.db, "stock", "a")
	require.NoError(d, err)
	assert.Empty(d, left.Entries)
	require.Equal(d, "abc", d.ownersIn("checkpoint_pages", ""))
	d.prune()
	assert.Equal(d, "bc", d.ownersIn("checkpoint_pages", ""))
	assert.Equal(d, "b", d.ownersIn("checkpoints", "states"))

	d.released("erase b", "project")
	d.project(0)
	assert.Equal(d, "c", d.ownersIn("checkpoint_pages", ""), "the runner needs no pruning")
	assert.Equal(d, "c", d.ownersIn("paged_checkpoints", ""))
}

func (d *deployment) dropProjection() {
	d.released("drop")
	left, err := projection.Read(d.Context(), d.db, "stock", "c")
	require.NoError(d, err)
	assert.Zero(d, left.Through)
	d.prune()
	assert.Empty(d, d.ownersIn("checkpoint_pages", ""))

	d.project(20, "d")
	d.project(1, "d")
	d.released("drop")
	d.project(1, "d") // over the pages that the drop has left
}
