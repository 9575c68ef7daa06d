//go:build unix && releases

package conversion

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/internal/testing/release/conversion/testdata/scenario"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// programs is the folder of the built programs, or "" until a test needs one.
var programs string

func TestMain(m *testing.M) {
	if tier.IsThorough() {
		askRelease = askOld
	}
	m.Run()
	_ = os.RemoveAll(programs)
}

var buildPrograms = sync.OnceValue(func() (err error) {
	ctx := context.Background()
	programs, err = os.MkdirTemp("", "conversion")
	if err != nil {
		return err
	}
	source := filepath.Join(programs, "source")
	if err := release.Extract(ctx, release.First, source); err != nil {
		return err
	}
	if err := os.CopyFS(filepath.Join(source, "internal/testing/release/conversion/testdata"), os.DirFS("testdata")); err != nil {
		return err
	}
	// With -trimpath, the build cache also serves a checkout in another folder.
	args := []string{"build", "-C", source, "-trimpath", "-ldflags=-s", release.NoInlining, "-o", programs, "./internal/testing/release/conversion/testdata/first", "./examples/quickstart"}
	if out, err := exec.CommandContext(ctx, "go", args...).CombinedOutput(); err != nil { //nolint:gosec // our own folders
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
})

// command returns a call of the old release's "first" or "quickstart".
func command(t *testing.T, program string, args ...string) *exec.Cmd {
	t.Helper()
	require.NoError(t, buildPrograms())
	return exec.CommandContext(t.Context(), filepath.Join(programs, program), args...) //nolint:gosec // built above
}

// An oldProcess is a running testdata/first.
type oldProcess struct {
	in     io.Writer
	out    *bufio.Reader
	opened string // "open", or the error
	kill   func()
}

func startOld(t *testing.T, at processes.Place) *oldProcess {
	t.Helper()
	cmd := command(t, "first", at.Kind, at.Name)
	cmd.Stderr = os.Stderr
	p := &oldProcess{in: scenario.Must(cmd.StdinPipe()), out: bufio.NewReader(scenario.Must(cmd.StdoutPipe()))}
	require.NoError(t, cmd.Start())
	p.kill = sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	t.Cleanup(p.kill)
	p.opened = p.readLine(t)
	return p
}

func (p *oldProcess) readLine(t *testing.T) string {
	t.Helper()
	line, err := p.out.ReadString('\n')
	require.NoError(t, err)
	return strings.TrimSpace(line)
}

func (p *oldProcess) ask(t *testing.T, request string) string {
	t.Helper()
	require.Equal(t, "open", p.opened)
	_, err := fmt.Fprintln(p.in, request)
	require.NoError(t, err)
	return p.readLine(t)
}

// askOld starts a process of the old release for one request.
func askOld(t *testing.T, at processes.Place, request string) string {
	t.Helper()
	p := startOld(t, at)
	defer p.kill()
	return p.ask(t, request)
}

func TestOldProcessesCannotWrite(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	onEachBackend(t, func(t *testing.T, at processes.Place) {
		running := startOld(t, at)
		written := running.ask(t, "fill")
		if at.Kind == "sqlite" {
			_, err := sqlite.Open(t.Context(), at.Name, &sqlite.Options{Prefix: scenario.Prefix, BusyTimeout: time.Second})
			require.ErrorAs(t, err, new(*store.UnusableError))
			require.ErrorContains(t, err, "countersign migrate")
			require.Equal(t, written, running.ask(t, "read"))
			running.kill()
			openWhole(t, at, written)
		} else {
			running.ask(t, "commit until it fails")
			busy := scenario.Must(openWhole(t, at, written).LoadOwner(t.Context(), durable.LoadOwner{Owner: "busy"}))
			assert.Equal(t, running.ask(t, "count commits"), fmt.Sprint(busy.Position))
			assert.Equal(t, "[]", running.ask(t, "write"))
		}
		assert.NotEqual(t, "open", startOld(t, at).opened)
		db := openWhole(t, at, written)
		for kind, err := range scenario.TryWrites(t.Context(), db) {
			assert.NoError(t, err, "the current release: %s", kind)
		}
		requireVerified(t, db)
	})
}

// Nothing in a SQLite file can stop this process. CHANGELOG.md says to stop it.
func TestOldProcessWithoutConnectionsWritesValidRecords(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	at := newPlace(t, "sqlite")
	running := startOld(t, at)
	written := running.ask(t, "fill")
	running.ask(t, "disconnect")
	openWhole(t, at, written)

	db := openWhole(t, at, running.ask(t, "append"))
	for _, sequence := range []eventlog.Sequence{scenario.Shop, scenario.Outdated} {
		_, err := db.AppendEvents(t.Context(), scenario.Register(sequence, "rival", "DI@example.com"))
		assert.ErrorAs(t, err, new(*eventlog.ViolationsError), sequence.Name)
	}
	assert.Equal(t, "[append drop drop in a transaction fence index new sequence]", running.ask(t, "write"))
	requireVerified(t, db)
}

func TestFileOfTheOldQuickstart(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	at := newPlace(t, "sqlite")
	output(t, command(t, "quickstart", "-store", at.Name))
	db := scenario.Must(at.Open(t.Context()))
	defer func() { require.NoError(t, db.Close()) }()
	requireVerified(t, db)
	shop := scenario.Must(db.LoadOwner(t.Context(), durable.LoadOwner{Owner: "shop"}))
	require.NotEmpty(t, shop.History)
	assert.Len(t, shop.Inbox, len(shop.History))
	assert.Len(t, shop.Outbox, len(shop.History))

	out, err := command(t, "quickstart", "-serve", "again", "-store", at.Name).CombinedOutput()
	require.Error(t, err)
	assert.Contains(t, string(out), "schema")
}
