//go:build unix

package function_test

import (
	"crypto/rand"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/stretchr/testify/require"
)

// patience is the deadline of an invocation. It only guards against a hang.
const patience = 5 * time.Minute

// An environment is a process behind Lambda's runtime API. It is stopped whenever it waits for an event.
type environment struct {
	t       *testing.T
	process *os.Process
	asked   chan struct{} // gets a value when the process asks for an event
	events  chan []byte
	results chan result
}

// A result is what a function has answered.
type result struct {
	kind string // "response" or "error"
	body []byte
}

// startEnvironment runs the test of this name as a function.
func startEnvironment(t *testing.T, test string, at processes.Place, variables ...string) *environment {
	e := &environment{t: t, asked: make(chan struct{}, 1), events: make(chan []byte, 1), results: make(chan result, 1)}
	api := http.NewServeMux()
	api.HandleFunc("GET /2018-06-01/runtime/invocation/next", e.serveEvent)
	api.HandleFunc("POST /2018-06-01/runtime/invocation/{id}/{kind}", func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		e.results <- result{r.PathValue("kind"), body}
		w.WriteHeader(http.StatusAccepted)
	})
	server := httptest.NewServer(api)
	t.Cleanup(server.Close)
	variables = append([]string{"AWS_LAMBDA_RUNTIME_API=" + server.Listener.Addr().String()}, variables...)
	cmd := processes.Command(t, os.Args[0], test, at, variables...)
	cmd.Stdout = os.Stderr
	require.NoError(t, cmd.Start())
	e.process = cmd.Process
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	e.freeze()
	return e
}

func (e *environment) serveEvent(w http.ResponseWriter, r *http.Request) {
	e.asked <- struct{}{}
	select {
	case event := <-e.events:
		w.Header().Set("Lambda-Runtime-Aws-Request-Id", rand.Text())
		w.Header().Set("Lambda-Runtime-Deadline-Ms", strconv.FormatInt(time.Now().Add(patience).UnixMilli(), 10))
		_, _ = w.Write(event)
	case <-r.Context().Done():
	}
}

func (e *environment) freeze() {
	select {
	case <-e.asked:
	case <-time.After(patience):
		e.t.Fatal("the function asks for no event")
	}
	require.NoError(e.t, e.process.Signal(syscall.SIGSTOP))
}

// begin thaws the process, and gives it an event.
func (e *environment) begin(event any) {
	encoded, err := json.Marshal(event)
	require.NoError(e.t, err)
	e.events <- encoded
	require.NoError(e.t, e.process.Signal(syscall.SIGCONT))
}

// finish returns the function's response, and freezes it again.
func (e *environment) finish() []byte {
	var r result
	select {
	case r = <-e.results:
	case <-time.After(patience):
		e.t.Fatal("the function has outlasted its deadline")
	}
	require.Equal(e.t, "response", r.kind, "%s", r.body)
	e.freeze()
	return r.body
}

func (e *environment) invoke(event any) []byte {
	e.begin(event)
	return e.finish()
}
