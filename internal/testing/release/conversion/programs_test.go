//go:build unix

package conversion

import (
	"bufio"
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/countersign/countersign/internal/serverenv"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/internal/testing/release/conversion/testdata/scenario"
	"github.com/countersign/countersign/store/engine"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// programs is the folder of the built programs, or "" until a test needs one.
var programs string

func TestMain(m *testing.M) {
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
	for _, args := range [][]string{
		// With -trimpath, the build cache also serves a checkout in another folder.
		{"build", "-C", source, "-trimpath", "-ldflags=-s", "-o", programs, "./internal/testing/release/conversion/testdata/first", "./examples/quickstart"},
		{"build", "-ldflags=-s", "-o", programs, "../../../../cmd/countersign"},
	} {
		if out, err := exec.CommandContext(ctx, "go", args...).CombinedOutput(); err != nil { //nolint:gosec // our own folders
			return fmt.Errorf("%w: %s", err, out)
		}
	}
	return nil
})

// command returns a call of the old release's "first" or "quickstart", or of today's "countersign".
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

func onEachBackend(t *testing.T, test func(t *testing.T, at processes.Place)) {
	for _, kind := range []string{"sqlite", "postgres", "mongo"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			test(t, newPlace(t, kind))
		})
	}
}

func newPlace(t *testing.T, kind string) processes.Place {
	at := processes.Place{Kind: kind, Name: fmt.Sprintf("conversion_%x", rand.Uint64())}
	switch kind {
	case "sqlite":
		at.Name = filepath.Join(t.TempDir(), "old.db")
	case "postgres":
		pool := connectPostgres(t, func(*pgxpool.Config) {})
		t.Cleanup(func() { scenario.Must(pool.Exec(context.Background(), "DROP SCHEMA IF EXISTS "+at.Name+" CASCADE")) })
	default:
		client := connectMongo(t, options.Client())
		t.Cleanup(func() { require.NoError(t, client.Database(at.Name).Drop(context.Background())) })
	}
	return at
}

func connectSQLite(t *testing.T, at processes.Place) *sql.DB {
	db := scenario.Must(sql.Open("sqlite", at.Name+"?_pragma=foreign_keys(1)"))
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

func connectPostgres(t *testing.T, configure func(*pgxpool.Config)) *pgxpool.Pool {
	config := scenario.Must(pgxpool.ParseConfig(serverenv.Postgres.Address(t)))
	configure(config)
	pool := scenario.Must(pgxpool.NewWithConfig(t.Context(), config))
	t.Cleanup(pool.Close)
	return pool
}

func connectMongo(t *testing.T, o *options.ClientOptions) *mongodriver.Client {
	client := scenario.Must(mongodriver.Connect(o.ApplyURI(serverenv.Mongo.Address(t))))
	t.Cleanup(func() { require.NoError(t, client.Disconnect(context.Background())) })
	return client
}

// openWhole opens a store with the current code, and checks that it has what the old release has read.
func openWhole(t *testing.T, at processes.Place, written string) scenario.Database {
	t.Helper()
	db, err := scenario.Open(t.Context(), at.Kind, at.Name)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	requireContained(t, "store", decode(t, []byte(written)), decode(t, scenario.Read(t.Context(), db)))
	requireVerified(t, db)
	return db
}

func requireVerified(t *testing.T, db scenario.Database) {
	t.Helper()
	require.Empty(t, scenario.Must(engine.Verify(t.Context(), processes.EngineOf(db), nil)))
}

func decode(t *testing.T, text []byte) (value any) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	require.NoError(t, decoder.Decode(&value))
	return value
}

// requireContained compares JSON values. Today's structs have more fields, and a nil slice equals an empty one.
func requireContained(t *testing.T, path string, written, found any) {
	switch written := written.(type) {
	case map[string]any:
		require.IsType(t, written, found, path)
		for name, value := range written {
			requireContained(t, path+"."+name, value, found.(map[string]any)[name])
		}
	case []any:
		list, _ := found.([]any)
		require.Len(t, list, len(written), path)
		for i, value := range written {
			requireContained(t, fmt.Sprint(path, ".", i), value, list[i])
		}
	default:
		if written == nil || written == "" {
			require.Empty(t, found, path)
		} else {
			require.Equal(t, written, found, path)
		}
	}
}
