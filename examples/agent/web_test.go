package main

import (
	"bufio"
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRequestsCanBeRepeated(t *testing.T) {
	w := newWorld(t)
	call := w.propose()
	w.mustPut("/approved/" + call)
	w.service = w.newProcess(app.Both)
	w.budget = 200
	for range 2 { // before and after the agent's end
		w.mustPut("")
		w.mustPut("/approved/" + call)
		assert.Equal(t, http.StatusConflict, w.put("/denied/"+call))
		assert.Equal(t, http.StatusConflict, w.request("ann", http.MethodPut, "/runs/1", "Do something else."))
		w.FinishFlows(w.Worker)
	}
	assert.Equal(t, http.StatusConflict, w.put("/stopped"))
	assert.Equal(t, "done", w.storedState())
	assert.Equal(t, books{turns: eachTurnOnce, tools: allTools}, w.provider.readBooks())
}

func TestWrongRequestsChangeNothing(t *testing.T) {
	w := newWorld(t)
	call := w.propose()
	before := w.progress()
	assert.Equal(t, http.StatusUnauthorized, w.request("", http.MethodPut, "/runs/1", demoPrompt))
	require.Equal(t, http.StatusNotFound, w.request("bob", http.MethodPut, "/runs/1/approved/"+call, ""))
	require.Equal(t, http.StatusNotFound, w.request("bob", http.MethodPut, "/runs/1/stopped", ""))
	assert.Equal(t, http.StatusNotFound, w.request("bob", http.MethodGet, "/runs/1/events", ""))
	assert.Equal(t, http.StatusBadRequest, w.request("ann", http.MethodPut, "/runs/2", ""))
	assert.Equal(t, http.StatusBadRequest, w.request("ann", http.MethodPut, "/runs/%00", demoPrompt))
	assert.Equal(t, before, w.progress())
	assert.Equal(t, []string{demoRun}, w.column("SELECT id FROM runs"))
}

// openStream connects to a new web process. The first event has been sent when it returns.
func (w *world) openStream() (*http.Server, *bufio.Scanner) {
	server := httptest.NewUnstartedServer(nil)
	server.Config = w.newProcess(app.Web).newServer("", func(*http.Request) string { return "ann" })
	server.Start()
	w.t.Cleanup(server.Close)
	response, err := server.Client().Get(server.URL + "/runs/1/events")
	require.NoError(w.t, err)
	w.t.Cleanup(func() { response.Body.Close() })
	require.Equal(w.t, "text/event-stream", response.Header.Get("Content-Type"))
	return server.Config, bufio.NewScanner(response.Body)
}

func TestStreamFollowsAnotherProcessToTheEnd(t *testing.T) {
	w := newWorld(t)
	w.propose()
	_, lines := w.openStream()
	w.approveAndFinish()

	var state string
	shown := map[[2]int]Message{}
	for lines.Scan() {
		data, isEvent := strings.CutPrefix(lines.Text(), "data: ")
		if !isEvent {
			continue
		}
		var event Progress
		require.NoError(t, json.Unmarshal([]byte(data), &event))
		state = event.State
		for _, m := range event.Messages {
			shown[[2]int{m.Turn, m.Position}] = m
		}
	}
	require.NoError(t, lines.Err())
	assert.Equal(t, "done", state)
	assert.Len(t, shown, 1+len(script)+len(allTools))
	for _, m := range w.progress().Messages {
		assert.Equal(t, m, shown[[2]int{m.Turn, m.Position}])
	}
}

func TestShutdownDoesNotWaitForAStream(t *testing.T) {
	w := newWorld(t)
	w.mustPut("")
	server, _ := w.openStream()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	assert.NoError(t, server.Shutdown(ctx))
}
