// Package peer does the same work in this version and in a process of a release, so that tests
// can let one go on where the other has stopped.
package peer

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/release"
	"github.com/stretchr/testify/require"
)

// sources are compiled inside the release.
//
//go:embed *.go testdata/main.go
var sources embed.FS

// Tour makes a [Process] take the release's own tour, which leaves records of all kinds.
const Tour Verb = "tour"

// A Peer is a [Worker] or a [Process].
type Peer interface {
	Do(ctx context.Context, verb Verb, ids ...string) (done []string, err error)
}

// A Program is the path of a program that was built inside the release.
type Program string

// Build builds the program inside a release from 0.13 on. It is removed when the test ends.
func Build(t testing.TB, commit release.Commit) Program {
	t.Helper()
	return BuildInto(t, commit, t.TempDir())
}

// BuildInto is Build for a program that stays in a folder, so that several tests can use it.
func BuildInto(t testing.TB, commit release.Commit, folder string) Program {
	t.Helper()
	source := release.Checkout(t, commit)
	dir := filepath.Join(source, "internal", "testing", "peer")
	require.NoError(t, os.CopyFS(dir, sources))
	require.NoError(t, os.Remove(filepath.Join(dir, "process.go"))) // only this version starts processes
	addVerify(t, source)
	program := filepath.Join(folder, commit.Short())
	cmd := exec.CommandContext(t.Context(), "go", "build", release.NoInlining, "-ldflags=-s", "-o", program, "./testdata") //nolint:gosec // a temporary file
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return Program(program)
}

// verifySource is package storeadmin for the releases up to 0.14, which have Verify in package engine.
const verifySource = `package storeadmin

import "github.com/countersign/countersign/store/engine"

var Verify = engine.Verify
`

// addVerify gives the source of a release the function storeadmin.Verify, unless it has that package.
func addVerify(t testing.TB, source string) {
	dir := filepath.Join(source, "store", "engine", "storeadmin")
	err := os.Mkdir(dir, 0o700)
	if errors.Is(err, os.ErrExist) {
		return
	}
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "verify.go"), []byte(verifySource), 0o600))
}

// A Database says what a process opens.
type Database struct {
	Kind    string // sqlite, postgres, mongo, or sharded for MongoDB in that layout
	Address string // of the server
	Name    string // of the file, the schema or the database
}

// A Process is a [Worker] in the release. It takes one request at a time. Its errors are only texts.
type Process struct {
	cmd      *exec.Cmd
	requests io.Writer
	replies  *json.Decoder
}

// Start returns the process, or the error of its Open. The process is killed when the test ends.
func (p Program) Start(t testing.TB, db Database, name string) (*Process, error) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), string(p), db.Kind, db.Address, db.Name, name) //nolint:gosec // built by the test
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	process := &Process{cmd: cmd, requests: stdin, replies: json.NewDecoder(stdout)}
	_, err = process.readReply()
	return process, err
}

// Do is [Worker.Do]. Ids must have no spaces.
func (p *Process) Do(_ context.Context, verb Verb, ids ...string) ([]string, error) {
	if _, err := fmt.Fprintln(p.requests, verb, strings.Join(ids, " ")); err != nil {
		return nil, err
	}
	return p.readReply()
}

// Kill ends the process before the test ends.
func (p *Process) Kill() { _ = p.cmd.Process.Kill() }

func (p *Process) readReply() ([]string, error) {
	var reply struct {
		Done  []string
		Error string
	}
	if err := p.replies.Decode(&reply); err != nil {
		return nil, fmt.Errorf("the release's process has ended: %w", err)
	}
	if reply.Error != "" {
		return reply.Done, errors.New(reply.Error)
	}
	return reply.Done, nil
}

// IDs returns one id of this name in each of so many namespaces.
func IDs(name string, namespaces int) []string {
	ids := make([]string, namespaces)
	for i := range ids {
		ids[i] = fmt.Sprintf("n%d/%s", i, name)
	}
	return ids
}

// Prefixed returns what Work returns for the follow-up jobs ("after-") or ticks ("tick-") of ids.
func Prefixed(prefix string, ids []string) []string {
	prefixed := make([]string, len(ids))
	for i, id := range ids {
		prefixed[i] = prefix + id
	}
	return prefixed
}
