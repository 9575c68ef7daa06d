package sqlstore_test

import (
	"context"
	"crypto/rand"
	"database/sql"
	"go/build"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/examples/sqlstore"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/storetest"
)

// serverVariable has the address of a Postgres server.
const serverVariable = "COUNTERSIGN_TEST_POSTGRES_DSN"

// isThorough adds the slow tests.
var isThorough = os.Getenv("COUNTERSIGN_TEST_THOROUGH") == "1"

// newFile returns the address of an empty SQLite database.
func newFile(t storetest.T) string { return filepath.Join(t.TempDir(), "store.db") }

// onPostgres returns a function that creates an empty schema, and returns its address. It skips the test without a
// server.
func onPostgres(t *testing.T) func(storetest.T) string {
	server := os.Getenv(serverVariable)
	if server == "" {
		require.NotContains(t, os.Getenv("COUNTERSIGN_TEST_REQUIRE"), "postgres", "%s is not set", serverVariable)
		t.Skipf("%s is not set", serverVariable)
	}
	admin, err := sql.Open("pgx", server)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, admin.Close()) })
	return func(t storetest.T) string {
		schema := "sqlstore_" + strings.ToLower(rand.Text())
		_, err := admin.ExecContext(t.Context(), "CREATE SCHEMA "+schema)
		require.NoError(t, err)
		t.Cleanup(func() {
			_, err := admin.ExecContext(context.Background(), "DROP SCHEMA "+schema+" CASCADE")
			assert.NoError(t, err)
		})
		address, err := url.Parse(server)
		require.NoError(t, err)
		options := address.Query()
		options.Set("search_path", schema)
		address.RawQuery = options.Encode()
		return address.String()
	}
}

// openThrough opens a store on Postgres whose connections go through dial.
func openThrough(ctx context.Context, address string, o storetest.OpenOptions) (storetest.Backend, error) {
	config, err := pgx.ParseConfig(address)
	if err != nil {
		return nil, err
	}
	config.DialFunc = o.Dial
	return sqlstore.New(ctx, stdlib.OpenDB(*config), sqlstore.Postgres, o.Clock)
}

// The suite runs the cases that apply to the store, and its summary says what they have proved.
func TestConformanceOnSQLite(t *testing.T) {
	storetest.Run(t, storetest.Harness{
		New: func(t storetest.T) storetest.Opener {
			address := newFile(t) // an empty database for each case
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				return sqlstore.Open(ctx, address, o.Clock)
			}
		},
		Lacks: []rules.Feature{rules.NamedLimits, rules.GivingUp, rules.UniqueKeys},
	})
}

// With Wire, the suite also loses each message between the store and its server, such as the reply to a commit.
func TestConformanceOnPostgres(t *testing.T) {
	if !isThorough { // SQLite runs the same statements, and is much faster
		t.Skip("rare: make thorough runs it")
	}
	newSchema := onPostgres(t)
	storetest.Run(t, storetest.Harness{
		New: func(t storetest.T) storetest.Opener {
			address := newSchema(t)
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				if o.Dial != nil {
					return openThrough(ctx, address, o)
				}
				return sqlstore.Open(ctx, address, o.Clock)
			}
		},
		Lacks:  []rules.Feature{rules.NamedLimits, rules.GivingUp, rules.UniqueKeys},
		Wire:   true,
		Rounds: 5,
	})
}

// The package comment says that an author can leave out the files of the relay, and those of events.
func TestOptionalFilesCanBeLeftOut(t *testing.T) {
	if !isThorough {
		t.Skip("rare: make thorough runs it")
	}
	for _, prefix := range []string{"relay", "events"} {
		example, err := build.ImportDir(".", 0)
		require.NoError(t, err)
		kept := slices.DeleteFunc(example.GoFiles, func(name string) bool { return strings.HasPrefix(name, prefix) })
		output, err := exec.CommandContext(t.Context(), "go", append([]string{"build"}, kept...)...).CombinedOutput()
		assert.NoError(t, err, "without %s*.go: %s", prefix, output)
	}
}

// The compiler would let an example in this module import what no user can.
func TestImportsNothingInternal(t *testing.T) {
	example, err := build.ImportDir(".", 0)
	require.NoError(t, err)
	require.NotEmpty(t, example.Imports)
	for _, imported := range append(example.Imports, example.XTestImports...) {
		assert.NotContains(t, imported, "/internal")
	}
}
