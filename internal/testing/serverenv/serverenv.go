// Package serverenv tells tests which database servers they can use. It reads
// environment variables, which internal/testservers sets. You can also set them yourself
// to use your own servers.
package serverenv

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
)

// A Kind is a kind of server.
type Kind struct {
	name     string // as COUNTERSIGN_TEST_REQUIRE lists it
	variable string // the variable with its address
	control  string // the variable with the URL that starts and kills servers of this kind; see internal/testservers
}

// The kinds.
var (
	Postgres = Kind{"postgres", "COUNTERSIGN_TEST_POSTGRES_DSN", "COUNTERSIGN_TEST_POSTGRES_CONTROL"}
	Mongo    = Kind{"mongo", "COUNTERSIGN_TEST_MONGO_URI", "COUNTERSIGN_TEST_MONGO_CONTROL"}
	// PgBouncer pools transactions for all databases of the shared Postgres. It has no control.
	PgBouncer = Kind{name: "pgbouncer", variable: "COUNTERSIGN_TEST_PGBOUNCER_DSN"}
)

// Address returns the connection string of the server. If it is not set, the test is
// skipped, or fails if COUNTERSIGN_TEST_REQUIRE lists the kind or an unknown name.
func (k Kind) Address(t testing.TB) string {
	t.Helper()
	address := os.Getenv(k.variable)
	if address == "" {
		if IsRequired(k.name) {
			t.Fatalf("%s is not set, but %s lists this server", k.variable, RequireVariable)
		}
		if err := CheckRequired(); err != nil {
			t.Fatalf("%s is not set, and %v", k.variable, err)
		}
		t.Skipf("%s is not set: give it the address of a %s server to run this test", k.variable, k.name)
	}
	return address
}

// Own starts a server that only this test uses. It returns its connection string, and a
// function that kills it like kill -9 and starts it again. The server stops when the
// test ends. If no servers can be started, Own returns the server of Address, and kill
// is nil.
func (k Kind) Own(t testing.TB) (address string, kill func(context.Context) error) {
	t.Helper()
	address, kill, stop, err := k.Start(k.Address(t))
	if err != nil {
		t.Fatalf("start a server: %v", err)
	}
	t.Cleanup(func() {
		if err := stop(); err != nil {
			t.Errorf("stop a server: %v", err)
		}
	})
	return address, kill
}

// Start is like Own, for a server that several tests share: the caller must call stop.
// If no servers can be started, it returns the address shared.
func (k Kind) Start(shared string) (address string, kill func(context.Context) error, stop func() error, err error) {
	control := os.Getenv(k.control)
	if control == "" {
		return shared, nil, func() error { return nil }, nil
	}
	answer, err := post(context.Background(), control+"/another", http.StatusCreated)
	if err != nil {
		return "", nil, nil, err
	}
	address, control, _ = strings.Cut(strings.TrimSpace(answer), "\n")
	kill = func(ctx context.Context) error {
		_, err := post(ctx, control+"/restart", http.StatusNoContent)
		return err
	}
	stop = func() error {
		_, err := post(context.Background(), control+"/stop", http.StatusNoContent)
		return err
	}
	return address, kill, stop, nil
}

func post(ctx context.Context, url string, want int) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, nil)
	if err != nil {
		return "", err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != want {
		err = fmt.Errorf("%s: %s: %s", url, resp.Status, body)
	}
	return string(body), err
}
